// Recognises the statements that the application's wrappers and subscribers send ahead of a ROLLBACK, such as their
// tenant. If the guard rejected these with the rest of a stale transaction, the ROLLBACK would never be sent.

import type { GuardedTransaction as Transaction } from '../connection/transaction.js';
import { guardContext } from '../hooks/guard-context.js';

const running = guardContext.slot<{ transaction: Transaction | undefined }>();

export function runRollback(
  transaction: Transaction | undefined,
  rollBack: () => Promise<void>,
): Promise<void> {
  if (!transaction?.rejection) return rollBack();
  const rollback: { transaction: Transaction | undefined } = { transaction };
  return running.run(rollback, rollBack).finally(() => (rollback.transaction = undefined));
}

export function isInRollbackOf(transaction: Transaction): boolean {
  return running.getStore()?.transaction === transaction;
}
