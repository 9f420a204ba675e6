// Measures the load of an adapter's connection pool by counting transactions, because Prisma and custom adapters do not
// expose their pool. `AdapterTransactions` feeds it, and the fence reads it.

import type { PoolLoad } from '../sql/fence/index.js';

/**
 * How many transactions must end while another waits to begin, to show that the pool has a queue. A single one may end
 * during any BEGIN.
 */
const MIN_ENDED = 2;

/** Reports the begin and the end of one transaction to the meter. Call each method at most once. */
interface MeteredTransaction {
  begun(): void;
  /** Call this even if the transaction has failed to begin. */
  ended(): void;
}

/**
 * Estimates the pool's size as the most transactions that were ever open at once. A burst can exceed that number while
 * the pool still has room. So a queue is reported only after a transaction has waited for that many others to end.
 */
export class PoolMeter {
  /** Transactions that are open or wait to begin. */
  #requested = 0;
  #open = 0;
  #mostOpen = 0;
  #ended = 0;
  #hasQueue = false;

  get load(): PoolLoad | undefined {
    return this.#hasQueue ? { size: this.#mostOpen, queued: this.#requested - this.#mostOpen } : undefined;
  }

  /** Call it just before the adapter is asked for a transaction. */
  request(): MeteredTransaction {
    const endedBefore = this.#ended;
    let isOpen = false;
    this.#requested += 1;
    return {
      begun: () => {
        isOpen = true;
        this.#open += 1;
        this.#mostOpen = Math.max(this.#mostOpen, this.#open);
        this.#hasQueue ||= this.#ended - endedBefore >= Math.max(this.#mostOpen, MIN_ENDED);
        this.#hasQueue &&= this.#requested > this.#mostOpen;
      },
      ended: () => {
        this.#requested -= 1;
        this.#hasQueue &&= this.#requested > this.#mostOpen;
        if (!isOpen) return;
        this.#open -= 1;
        this.#ended += 1;
      },
    };
  }
}
