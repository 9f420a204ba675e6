// The crashes that a test has planned with `LockTesting.interruptAfter()`. In production it stays empty.

export class Interruptions {
  readonly #planned: { readonly name: string; readonly outcome: 'unknown' | 'done' }[] = [];

  get isEmpty(): boolean {
    return this.#planned.length === 0;
  }

  /** @param outcome what the journal says of the step when the attempt is interrupted */
  plan(name: string, outcome: 'unknown' | 'done'): void {
    this.#planned.push({ name, outcome });
  }

  /** True once for each plan. */
  take(name: string, outcome: 'unknown' | 'done'): boolean {
    const index = this.#planned.findIndex((one) => one.name === name && one.outcome === outcome);
    return index >= 0 && this.#planned.splice(index, 1).length > 0;
  }

  clear(): void {
    this.#planned.length = 0;
  }
}
