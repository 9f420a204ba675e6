// Lets the INSERT of a listener wait for the COMMIT of the transactional call that has started it. A moment later it would
// pass, so a rejection would lose its row by chance. `RunnerGuard` calls it for each statement. See ADR 10.

import { nextIteration } from '../../../core/index.js';
import type { SqlWrite } from '../../../sql/index.js';
import type { Statement } from '../connection/statement.js';
import { bypassedTransaction } from './idempotent-writes.js';
import type { Transaction, Transactions } from './transactions.js';

/**
 * Resolves when the statement may go on to the usual checks. Undefined if it may do so at once.
 *
 * @throws {OutsideTransactionError} the call has failed, or the `save()` that has waited also changes a row
 */
export function delayUnawaitedInsert(
  statement: Statement,
  transactions: Transactions,
): Promise<void> | undefined {
  // COMMIT awaits its subscribers, so their writes must not wait for it. They have no origin.
  const { origin } = transactions;
  if (!origin || origin.runner === statement.runner) return undefined;
  const [write] = statement.writes;
  if (!write || statement.isAuxiliary || statement.isUnfenced) return undefined;
  // Any other write may carry a value that was read before COMMIT, and would overwrite that of the call.
  if (!statement.writes.every(isPlainInsert)) {
    if (statement.transaction?.hasDelayedInsert) throw bypassedTransaction(write.table.join('.'));
    return undefined;
  }
  const isBeside =
    transactions.ofIdempotentCall() === origin && transactions.placeOf(statement.runner) === 'beside';
  return isBeside ? awaitCommit(origin, statement, write) : undefined;
}

async function awaitCommit(origin: Transaction, statement: Statement, write: SqlWrite): Promise<void> {
  // The work may be about to return. If it does not, it may be awaiting this statement, so a wait could deadlock.
  await new Promise<void>((resolve) => nextIteration(resolve));
  if (origin.hasWorkReturned && !origin.over)
    await new Promise<void>((resolve) => origin.end.cleanups.push(resolve));
  if (origin.recordStage !== 'committed') throw bypassedTransaction(write.table.join('.'));
  statement.refresh();
  if (statement.transaction) statement.transaction.hasDelayedInsert = true;
}

function isPlainInsert({ verb, onConflict }: SqlWrite): boolean {
  return verb === 'INSERT' && !onConflict;
}
