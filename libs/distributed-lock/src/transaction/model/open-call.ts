// Ties the record of an idempotent call to the older transactions that it writes in. `OpenTransactions` creates one for
// each call, and `InnerWork` reports its statements.

import { contextChain, nextSequenceNumber } from '../../core/index.js';
import type { Transaction } from './transaction.js';
import type { OuterTransaction, Participant, TransactionOutcome } from './transaction-end.js';

/** A running idempotent call, as a part of the async context. */
export class OpenCall {
  readonly begunAt = nextSequenceNumber();
  over = false;
  #outer: Map<Transaction, Participant> | undefined;

  /** @param transactions those of its application */
  constructor(
    readonly key: string,
    readonly transactions: object,
  ) {}

  /** The older transactions that it may have written in, as one that settles when the last has ended. */
  get outerTransaction(): OuterTransaction | undefined {
    if (!this.#outer) return undefined;
    const all = [...this.#outer.values()];
    return {
      defer(hook) {
        const outcomes: TransactionOutcome[] = [];
        const settle = async (outcome: TransactionOutcome): Promise<void> => {
          if (outcomes.push(outcome) < all.length) return;
          await hook.settle(new Set(outcomes).size === 1 ? outcome : 'unknown');
        };
        for (const one of all) one.defer(all.length === 1 ? hook : { ...hook, settle });
      },
    };
  }

  async run<T>(work: () => Promise<T>): Promise<T> {
    try {
      return await contextChain.run(this, work);
    } finally {
      this.over = true;
    }
  }

  /** If the call has certainly written, a rollback frees the record. If it only may have, `onCrash` decides. */
  join(transaction: Transaction, isCertain: boolean): void {
    const outer = (this.#outer ??= new Map<Transaction, Participant>());
    outer
      .getOrInsertComputed(transaction, ({ end }) => end.join(this.begunAt, 'unknown'))
      .noteWrite(isCertain);
  }
}
