// Collects calls into batches and decides when each batch is sent. `Batcher` has one queue for each lane.

import { setImmediate } from 'node:timers';

import { runOutside } from '../../core/index.js';

/** The most calls in one batch. */
export const BATCH_SIZE = 128;
/** After this long, the next batch starts on another connection. The first one may be half-open. */
export const STALL_MS = 100;

/**
 * Group commit. The calls of one event-loop turn form a batch, and those that arrive while it is in flight form the next.
 * No call waits for a batch to fill.
 */
export class BatchQueue<Call extends { readonly rows: readonly string[] }> {
  #waiting: Call[] = [];
  #isBusy = false;

  /** @param send never rejects */
  constructor(private readonly send: (calls: readonly Call[]) => Promise<void>) {}

  add(call: Call): void {
    this.#waiting.push(call);
    if (!this.#isBusy) this.#schedule();
  }

  #schedule(): void {
    this.#isBusy = this.#waiting.length > 0;
    if (this.#isBusy) runOutside(() => setImmediate(() => this.#flush()));
  }

  #flush(): void {
    let hasStalled = false;
    const stall = setTimeout(() => {
      hasStalled = true;
      this.#schedule();
    }, STALL_MS);
    void this.send(this.#take()).then(() => {
      clearTimeout(stall);
      if (!hasStalled) this.#schedule();
    });
  }

  /** A statement can change a row only once, so further calls for that row stay in the queue, in their order. */
  #take(): readonly Call[] {
    const batch: Call[] = [];
    const deferred: Call[] = [];
    const seen = new Set<string>();
    for (const call of this.#waiting) {
      if (batch.length === BATCH_SIZE) break;
      (call.rows.some((row) => seen.has(row)) ? deferred : batch).push(call);
      for (const row of call.rows) seen.add(row);
    }
    this.#waiting = deferred.concat(this.#waiting.slice(batch.length + deferred.length));
    return batch;
  }
}
