// Chooses the queue in which a write waits for the idempotency store. `RecordLeases` and `Journals` each have their own
// queues, so a step does not wait behind the results of calls that have already returned.

import { ConcurrencyLimit, type Clock } from '../../core/index.js';
import type { IdempotencyStore, StoreWrite } from './idempotency-store.js';

export class WriteLimits {
  /** For commands that need a connection to themselves. */
  readonly unbatched: ConcurrencyLimit;
  readonly #usual: ConcurrencyLimit;

  constructor(
    clock: Clock,
    private readonly store: IdempotencyStore,
  ) {
    const { claimsAtOnce, batching } = store;
    this.#usual = new ConcurrencyLimit(clock, claimsAtOnce);
    this.unbatched = batching ? new ConcurrencyLimit(clock, batching.unbatchedAtOnce) : this.#usual;
  }

  of(write: StoreWrite): ConcurrencyLimit {
    return this.store.batching?.accepts(write) ? this.#usual : this.unbatched;
  }
}
