// Ends a run in which nothing happens any more. `BillingRun` reports each paid invoice to it.

/** On an overloaded machine, a worker may take minutes to boot. */
export const LONGEST_BOOT_MS = 600_000;
const CHECK_EVERY_MS = 1_000;

export class StallWatch {
  #timer = setTimeout(() => this.#check(), CHECK_EVERY_MS);
  #workingMs = 0;
  #bootingMs = 0;

  /**
   * @param isBooting the time in which a worker boots does not count towards `limitMs`
   * @param onStall receives the reason
   */
  constructor(
    private readonly limitMs: number,
    private readonly isBooting: () => boolean,
    private readonly onStall: (reason: string) => void,
  ) {}

  progress(): void {
    this.#workingMs = this.#bootingMs = 0;
  }

  stop(): void {
    clearTimeout(this.#timer);
  }

  #check(): void {
    this.#timer = setTimeout(() => this.#check(), CHECK_EVERY_MS);
    if (this.isBooting()) this.#bootingMs += CHECK_EVERY_MS;
    else this.#workingMs += CHECK_EVERY_MS;
    if (this.#workingMs >= this.limitMs) this.#stalled(`no invoice was paid for ${this.limitMs / 1_000} s`);
    else if (this.#bootingMs >= LONGEST_BOOT_MS) {
      this.#stalled(`the workers did not boot within ${LONGEST_BOOT_MS / 1_000} s`);
    }
  }

  #stalled(reason: string): void {
    this.stop();
    this.onStall(reason);
  }
}
