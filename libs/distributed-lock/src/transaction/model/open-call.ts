// Ties the record of an idempotent call to the older transactions that it writes in. The fences of TypeORM and of the
// adapters use it.

import { nextSequenceNumber, type WarnOnce, warn, contextChain } from '../../core/index.js';
import type { OuterTransaction, Participant, TransactionOutcome } from './transaction-end.js';
import type { Effect } from './statement.js';
import { writeInOlderTransaction } from './errors.js';
import type { Transaction } from './transaction.js';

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
    const participant = outer.get(transaction) ?? transaction.end.join(this.begunAt, 'unknown');
    outer.set(transaction, participant);
    participant.noteWrite(isCertain);
  }
}

interface StatementOfCalls {
  readonly effect: Effect;
  /** The idempotent calls around the statement that began after its transaction. Innermost first. */
  readonly calls: readonly OpenCall[];
  /** The transactions that the async context shows. */
  readonly enclosing: readonly Transaction[];
  /** True if the application has said that the write may happen more than once. */
  readonly mayRepeat?: boolean;
}

/**
 * Makes the records of `calls` wait for `transaction`. A plain SELECT ties nothing: the call's effect is elsewhere.
 *
 * @throws {LockInsideTransactionError} a transactional call writes. It has a COMMIT of its own, which cannot wait for this transaction.
 */
export function tieRecords(
  transaction: Transaction,
  { effect, calls, enclosing, mayRepeat }: StatementOfCalls,
  warned: WarnOnce,
): void {
  const [innermost] = calls;
  if (!innermost || effect === 'read') return;
  // Without the context, a queue may have run the write of another caller here. Then the rollback has not undone this call.
  const isAround = enclosing.includes(transaction);
  const { begunAt } = calls.at(-1) as OpenCall;
  if (isAround && enclosing.some(({ recordSince }) => recordSince > begunAt)) {
    if (effect === 'write' && !mayRepeat) throw writeInOlderTransaction(innermost.key);
    if (warned.isFirst('older transaction')) warn('WRITE_IN_OLDER_TRANSACTION');
  }
  for (const call of calls) call.join(transaction, effect === 'write' && isAround);
}
