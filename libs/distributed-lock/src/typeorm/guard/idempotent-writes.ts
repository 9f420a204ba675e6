import { LockInsideTransactionError, OutsideTransactionError, WarnOnce } from '../../locks/index.js';
import { endsTransaction, mayHideWrite } from '../../sql/index.js';
import type { Statement } from './connection/statement.js';
import type { Participant } from './transaction-end.js';
import type { Transaction, Transactions } from './transactions.js';

const INSTEAD =
  "Write through the parameter `@CurrentManager() manager`. If this write may happen more than once, use unfenced('why', () => …). " +
  'If a queue started this for another caller, wrap the queue: keepContext(queue).';
const KEEPS_RECORD =
  'A rollback would undo the write and keep the record. Put @Idempotent above @Transactional, or omit the option transactional.';

/**
 * Keeps all writes of an idempotent call in the transaction of that call. So they are there once, or not at all.
 *
 * A write elsewhere would stay when the call is rolled back, and would be done again when the call is repeated.
 */
export class IdempotentWrites {
  readonly #warned = new WarnOnce();

  constructor(private readonly transactions: Transactions) {}

  /**
   * @throws {LockInsideTransactionError} it writes into a transaction that began before a transactional call
   * @throws {OutsideTransactionError} it writes past the transaction of the call, comes after its end, or would end it too early
   */
  requireInside(statement: Statement): void {
    const { runner, dialect, sql } = statement;
    // Most statements have nothing to do with an idempotent call.
    if (!this.transactions.hasContext && !statement.connection.lastIdempotent) return;
    this.#followOuter(statement);
    const place = this.transactions.placeOf(runner);
    if (place === 'apart') this.#warnOnce(statement);
    if (place === 'beside')
      this.#refuseWrite(
        statement,
        (table) =>
          new OutsideTransactionError(
            `A write to ${table} was not sent, because it went past the transaction of its idempotent call. If the call fails, the ` +
              `write would stay, and the next attempt would do it again. ${INSTEAD}`,
            {},
          ),
      );
    if (!statement.isAuxiliary && this.transactions.comesLate(runner))
      this.#refuseWrite(
        statement,
        (table) =>
          new OutsideTransactionError(
            `A write to ${table} was not sent, because the transaction of its idempotent call has ended. The next attempt would do it ` +
              'again. Await all writes inside the call. If this one may happen more than once, write it through ' +
              "unfenced('why', () => …).",
            {},
          ),
      );
    if (this.transactions.isKeptOpen(runner) && endsTransaction(dialect, sql))
      throw new OutsideTransactionError(
        `"${sql.trim().slice(0, 60)}" was not sent, because it would end the transaction of an idempotent call too early. ` +
          'Remove it: the library commits when the method returns, and rolls back when it throws.',
        {},
      );
  }

  /**
   * Ties the record to the end of an older transaction that the call may write in. A rollback frees the record after a certain write, and
   * leaves the decision to `onCrash` after a doubtful one. A plain SELECT ties nothing: the call's effect is elsewhere.
   */
  #followOuter(statement: Statement): void {
    const { transaction, dialect, sql } = statement;
    const calls = transaction ? this.transactions.callsInside(transaction) : [];
    const [innermost] = calls;
    if (!transaction || !innermost) return;
    const showsWrite = statement.writes.length > 0;
    if (!showsWrite && !mayHideWrite(dialect, sql)) return;
    const enclosing = this.transactions.enclosing();
    // Without the context, a queue may have run the write of another caller here. Then the rollback has not undone this call.
    const isAround = enclosing.includes(transaction);
    // A transactional call has a COMMIT of its own, which cannot wait for this transaction.
    const isTransactional = enclosing.some(
      ({ recordSince }) => recordSince > (calls.at(-1) ?? innermost).begunAt,
    );
    if (isAround && isTransactional) {
      if (showsWrite && !statement.isUnfenced) throw insideTransaction(innermost.key);
      this.#warnOfOuter();
    }
    for (const call of calls) {
      const outer = (call.outer ??= new Map<Transaction, Participant>());
      const participant = outer.get(transaction) ?? transaction.end.join(call.begunAt, 'unknown');
      outer.set(transaction, participant);
      if (showsWrite && isAround) participant.confirmWrite();
    }
  }

  #warnOfOuter(): void {
    if (!this.#warned.isFirst('outer')) return;
    process.emitWarning(
      `A statement of a transactional idempotent call may write in a transaction that began before the call. ${KEEPS_RECORD}`,
      { type: 'BesideIdempotentCall', code: 'LOCK_INSIDE_TRANSACTION' },
    );
  }

  /** Such a write may be on purpose. If it is a mistake, that costs money, so somebody should look at it once. */
  #warnOnce(statement: Statement): void {
    const [write] = this.#warned.isDue('apart') ? statement.writes : [];
    if (!write || statement.isUnfenced || !this.#warned.isFirst('apart')) return;
    process.emitWarning(
      `A write to ${write.table.join('.')} went past the transaction of its idempotent call, because it has a lock or a transaction of its ` +
        'own. If the call fails, the write stays, and the next attempt does it again. To prevent that, take the lock around the call, and ' +
        'write through the manager of the call. If a queue started it for another caller, wrap the queue: keepContext(queue).',
      { type: 'BesideIdempotentCall', code: 'OUTSIDE_TRANSACTION' },
    );
  }

  #refuseWrite(statement: Statement, refusal: (table: string) => Error): void {
    const [write] = statement.writes;
    if (write && !statement.isUnfenced) throw refusal(write.table.join('.'));
  }
}

function insideTransaction(key: string): LockInsideTransactionError {
  return new LockInsideTransactionError(
    `A write of the transactional idempotent call "${key}" was rejected, because it is in a transaction that began before the call. ` +
      `${KEEPS_RECORD} ` +
      'If a queue started this in the transaction of another call, wrap the queue: keepContext(queue).',
    { key, outcome: 'unknown' },
  );
}
