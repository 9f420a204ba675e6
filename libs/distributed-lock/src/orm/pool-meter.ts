// Measures the load of an adapter's connection pool by counting transactions, because Prisma and custom adapters do not
// expose their pool. `AdapterTransactions` feeds it, and the fence reads it.

import type { PoolLoad } from '../sql/fence/index.js';

/**
 * The pool counts as having a queue only if at least this many transactions have ended while another waited to begin. A
 * single one proves no queue, because it may end by chance during the other's BEGIN.
 */
const MIN_ENDED = 2;

/** Reports the begin and the end of one transaction to the meter. Call each method at most once. */
interface MeteredTransaction {
  begun(): void;
  /** Call this even if the transaction has failed to begin. */
  ended(): void;
}

/**
 * Estimates the size of a connection pool and how many transactions wait for a connection. The size is the most
 * transactions that were ever open at once, which is too low if the pool has never been full. So `load` reports a queue
 * only after a long wait: with an estimated size of 10, ten transactions must end while another one waits to begin.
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
