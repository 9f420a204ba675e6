// Remembers which multi-key locks a transaction has checked, for `WriteAccess` and `RowStamps`. A guard share-locks the
// fences that it reads, so none can be raised before its transaction ends, and later writes need to check only the
// fence of their own row.

import type { WriteToken } from '../expression/guard-expression.js';
import { manyKeysOf } from '../policy/multi-key-writes.js';
import type { Transaction } from './transactions.js';

/** `tokens` without the other keys that `transaction` has checked. */
export function unlessPassed(
  transaction: Transaction | undefined,
  tokens: readonly WriteToken[],
): readonly WriteToken[] {
  const locks = transaction?.checkedLocks;
  if (!locks) return tokens;
  return tokens.map((one) => (locks.has(one.lease?.hold.together) ? { ...one, beside: [] } : one));
}

/** A guard with these tokens has passed a row. A statement that matches no row has checked nothing. */
export function notePassed(transaction: Transaction | undefined, tokens: readonly WriteToken[]): void {
  for (const { lease, beside } of tokens) {
    const together = lease && manyKeysOf(lease);
    if (!transaction || !together || !beside?.length) continue;
    // A rollback to a savepoint may release the share locks.
    if (!transaction.checkedLocks)
      transaction.end.savepointListeners.push(() => transaction.checkedLocks?.clear());
    (transaction.checkedLocks ??= new Set()).add(together);
  }
}
