// Keeps all writes of a transactional idempotent call in its transaction, so that they commit once or not at all.
// `RunnerGuard` calls it for each statement.

import { KEEP_CONTEXT_ADVICE, OutsideTransactionError, warn, WarnOnce } from '../../../core/index.js';
import { noteWrite } from '../../../idempotency/index.js';
import { FENCE_TABLE } from '../../../sql/fence/index.js';
import type { InnerWork } from '../../../transaction/index.js';
import { currentPersistCall } from '../calls/call-context.js';
import type { Statement } from '../connection/statement.js';
import type { Transaction, Transactions } from './transactions.js';

/** Limits the log and the memory of an application that makes up table names. */
const MOST_WARNINGS = 300;

export function bypassedTransaction(table: string): OutsideTransactionError {
  return new OutsideTransactionError(
    `A write to ${table} was not sent, because it went past the transaction of its idempotent call. If the call fails, the ` +
      'write would stay, and the next attempt would do it again. Write through the parameter `@CurrentManager() manager`, or ' +
      'the argument in attempt.transaction(). If a listener writes, make it idempotent, and emit its event after the call. ' +
      `If this write may happen more than once, use unfenced('why', () => …). ${KEEP_CONTEXT_ADVICE}`,
    {},
  );
}

/**
 * Rejects writes that bypass the transaction of an idempotent call. They would survive its rollback, and a retry would
 * repeat them.
 */
export class IdempotentWrites {
  /** Each table is reported, so that a harmless statement does not hide the next one. */
  readonly #warnedTables = new WarnOnce(MOST_WARNINGS);

  constructor(
    private readonly transactions: Transactions,
    private readonly inner: Pick<InnerWork<Transaction>, 'noteStatement'>,
  ) {}

  /**
   * @throws {LockInsideTransactionError} it writes into a transaction that began before a transactional call
   * @throws {OutsideTransactionError} it bypasses the transaction of the call, comes after its end, or would end it too early
   */
  requireInside(statement: Statement): void {
    const { runner, sql, transaction } = statement;
    if (transaction) this.inner.noteStatement(transaction, statement.classified.effect, statement.isUnfenced);
    // A fast path for the common case, in which no idempotent call is involved with this statement or its connection.
    if (!this.transactions.hasContext && !statement.connection.lastIdempotent) return;
    noteWrite(() => tableToReport(statement));
    const place = this.transactions.placeOf(runner);
    if (place !== 'inside') this.#warnOfRead(statement);
    if (place === 'apart') this.#warnOfSeparateWrite(statement);
    if (place === 'beside') this.#rejectWrite(statement, bypassedTransaction);
    if (!statement.isAuxiliary && this.transactions.comesLate(runner))
      this.#rejectWrite(
        statement,
        (table) =>
          new OutsideTransactionError(
            `A write to ${table} was not sent, because the transaction of its idempotent call has ended. The next attempt would do it ` +
              'again. Await all writes inside the call. If this one may happen more than once, write it on another connection, inside ' +
              "unfenced('why', () => …).",
            {},
          ),
      );
    this.#warnOfLateWrite(statement);
    if (this.transactions.mustStayOpen(runner) && statement.classified.endsTransaction)
      throw new OutsideTransactionError(
        `"${sql.trim().slice(0, 60)}" was not sent, because it would end the transaction of an idempotent call too early. ` +
          'Remove it: the library commits when the method returns. To roll back, throw an error instead.',
        {},
      );
  }

  /**
   * Warns if a transactional idempotent call writes under a separate lock or in a separate transaction. Such a
   * write does not roll back with the call. That may be intended, but a mistake here can cost money.
   */
  #warnOfSeparateWrite(statement: Statement): void {
    const table = tableToReport(statement);
    if (table && this.#warnedTables.isFirst(`separate ${table}`)) warn('WRITE_IN_OWN_TRANSACTION', { table });
  }

  #warnOfRead({ isAuxiliary, isUnfenced, classified }: Statement): void {
    // A save() reads before it writes, and its write is judged instead.
    if (isAuxiliary || isUnfenced || currentPersistCall()) return;
    const table = classified.firstReadTable;
    if (table && !table.endsWith(FENCE_TABLE) && this.#warnedTables.isFirst(`read ${table}`))
      warn('READ_BYPASSED_TRANSACTION', { operation: `A read of ${table}` });
  }

  /** Warns of a write that a transactional call has started, if the transaction of that call has failed since. */
  #warnOfLateWrite(statement: Statement): void {
    const { origin } = this.transactions;
    if (!origin?.over || origin.recordStage === 'committed' || statement.transaction?.recordStage) return;
    const table = tableToReport(statement);
    if (table && this.#warnedTables.isFirst(`late ${table}`))
      warn('WRITE_OUTLIVED_TRANSACTION', { operation: `A write to ${table}` });
  }

  #rejectWrite(statement: Statement, rejection: (table: string) => Error): void {
    const [write] = statement.writes;
    if (write && !statement.isUnfenced) throw rejection(write.table.join('.'));
  }
}

/** The table that a statement writes to, unless the write may repeat, as those of a pin or of the self-test may. */
function tableToReport({ isAuxiliary, isUnfenced, writes: [write] }: Statement): string | undefined {
  if (!write || isAuxiliary || isUnfenced || write.table.at(-1) === FENCE_TABLE) return undefined;
  return write.table.join('.');
}
