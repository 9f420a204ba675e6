// Reads from the idempotency store in the background until it responds. `FailOpen` starts it after a failed claim.

import { commandTimeoutMs, runOutside, withinTime, type Clock, type Lifecycle } from '../../core/index.js';
import { UNUSED_RECORD_ID, type IdempotencyStore } from '../store/idempotency-store.js';
import { FAIL_OPEN_TIMEOUT_MS } from './local-calls.js';

const PAUSE_MS = 250;

export class OutageProbe {
  /** Set from a failed or overdue read until the next response. */
  failure: { readonly cause: unknown } | undefined;
  #isRunning = false;

  /** @param onRecovery called when the store responds after a failure */
  constructor(
    private readonly store: IdempotencyStore,
    private readonly clock: Clock,
    private readonly lifecycle: Lifecycle,
    private readonly onRecovery: () => void,
  ) {}

  start(): void {
    if (this.#isRunning) return;
    this.#isRunning = true;
    void runOutside(() => this.#probe());
  }

  async #probe(): Promise<void> {
    try {
      if (!this.lifecycle.graceOver.aborted) await this.#read();
    } catch (cause) {
      this.failure = { cause };
      this.clock.schedule(PAUSE_MS, () => void this.#probe()).unref?.();
      return;
    }
    if (this.failure) this.onRecovery();
    this.failure = undefined;
    this.#isRunning = false;
  }

  /** The store gets the longest timeout, because a timeout may close a connection that other calls share. */
  async #read(): Promise<void> {
    const timeoutMs = commandTimeoutMs(Infinity);
    const response = withinTime(this.clock, timeoutMs, () => this.store.read(UNUSED_RECORD_ID, timeoutMs));
    await withinTime(this.clock, FAIL_OPEN_TIMEOUT_MS, () => response).catch((cause: unknown) => {
      this.failure = { cause };
    });
    await response;
  }
}
