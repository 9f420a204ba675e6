// Collects calls into batches and decides when each batch is sent. `Batcher` has one queue for each lane, and
// `RecordReads` has one.

import { setImmediate } from 'node:timers';

import { runOutside } from '../../core/index.js';

/** The most calls in one batch. */
export const BATCH_SIZE = 128;
/** After this long, the next batch starts on another connection. The first one may be half-open. */
export const STALL_MS = 100;

export interface QueuedCall {
  /** The rows that it changes. */
  readonly rows: readonly string[];
  /** Set once it has been given a connection. */
  wasSent: boolean;
}

/**
 * Group commit. The calls of one event-loop iteration form a batch, and those that arrive while it is in flight form the next.
 * No call waits for a batch to fill.
 */
export class BatchQueue<Call extends QueuedCall> {
  #waiting: Call[] = [];
  #isBusy = false;

  /** @param send never rejects */
  constructor(
    private readonly pool: { readonly isFull: boolean },
    private readonly send: (calls: readonly Call[]) => Promise<void>,
    private readonly batchSize = BATCH_SIZE,
  ) {}

  add(call: Call): void {
    this.#waiting.push(call);
    if (!this.#isBusy) this.#schedule();
  }

  #schedule(): void {
    this.#isBusy = this.#waiting.length > 0;
    if (this.#isBusy) runOutside(() => setImmediate(() => this.#flush()));
  }

  #flush(): void {
    const batch = this.#take();
    let hasStalled = false;
    const checkStall = (): void => {
      // A further batch would only queue behind this one, and many small batches take longer than a large one.
      hasStalled = !this.pool.isFull || batch.some(({ wasSent }) => wasSent);
      if (hasStalled) this.#schedule();
      else stall = setTimeout(checkStall, STALL_MS);
    };
    let stall = setTimeout(checkStall, STALL_MS);
    void this.send(batch).then(() => {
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
      if (batch.length === this.batchSize) break;
      (call.rows.some((row) => seen.has(row)) ? deferred : batch).push(call);
      for (const row of call.rows) seen.add(row);
    }
    this.#waiting = deferred.concat(this.#waiting.slice(batch.length + deferred.length));
    return batch;
  }
}
