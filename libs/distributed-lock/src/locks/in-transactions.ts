// What an open transaction means for taking a lock. `LockService` calls it.

import { type Hold, lockModeOf, type LockRequest, type StoreLocks } from '../core/index.js';
import type { OpenTransactions } from '../transaction/index.js';
import type { WithLockOptions } from './service-options.js';

/**
 * Checks that the lock would not be released before the COMMIT of an open transaction. Two cases are exempt: the caller
 * of `acquire()` can release after the COMMIT, and a semaphore permit protects no rows.
 */
export function requireReleaseAfterCommit(transactions: OpenTransactions, request: LockRequest): void {
  if (request.releasedBy === 'library' && request.mode.isFenced)
    transactions.ambient.requireOutside('Lock', request.key);
}

/**
 * For a call with several keys, returns a function that tries to acquire a batch of them at once. Undefined if the keys
 * must be acquired one by one: an open transaction may already retain one, or the store gains nothing from a batch.
 */
export function batchTaker(
  locks: StoreLocks,
  transactions: OpenTransactions,
  { permits, transaction }: WithLockOptions,
  holds: Hold[],
): ((batch: readonly LockRequest[]) => Promise<void>) | undefined {
  if (
    !locks.store.batchesAcquires ||
    !lockModeOf({ permits }).isExclusive ||
    transactions.rulesForRequest()?.some((rules) => rules.candidates(transaction, 'library').length > 0)
  )
    return undefined;
  return (batch) => {
    for (const request of batch) requireReleaseAfterCommit(transactions, request);
    return locks.acquireFree(batch, holds);
  };
}
