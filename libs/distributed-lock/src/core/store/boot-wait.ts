// Lets the boot wait for a server that starts later than the application, as under Docker Compose or behind a sidecar.
// The stores and the fenced databases are opened through it.

import { systemClock } from '../runtime/clock.js';
import { pause } from '../runtime/wait.js';
import { warn } from '../warnings/channel.js';
import { isServerAway } from './connection-errors.js';

const RETRY_MS = 1_000;

export class BootWait {
  #waitMs = 0;
  #firstFailureAtMs: number | undefined;

  /** All later calls of {@link retrying} share `waitMs`. It counts from the start of the first try that fails. */
  allow(waitMs: number): void {
    this.#waitMs = waitMs;
    this.#firstFailureAtMs = undefined;
  }

  /** From now on, an unavailable server fails its caller at once. */
  end(): void {
    this.allow(0);
  }

  /** Calls `open`, and calls it again while its server is unavailable. */
  async retrying(open: () => Promise<void>): Promise<void> {
    for (let tries = 1; ; tries += 1) {
      const startedAtMs = systemClock.monotonicMs();
      try {
        return await open();
      } catch (error) {
        if (!isServerAway(error)) throw error;
        this.#firstFailureAtMs ??= startedAtMs;
        const leftMs = this.#firstFailureAtMs + this.#waitMs - systemClock.monotonicMs();
        if (leftMs <= 0) throw error;
        if (tries === 1) warn('STORE_LATE', { reason: (error as Error).message, waitMs: this.#waitMs });
        await pause(systemClock, { timeoutMs: Math.min(RETRY_MS, leftMs), signals: [] });
      }
    }
  }
}
