// What an open transaction means for taking a lock. `LockService` calls it.

import type { LockRequest } from '../acquisition/acquire-policy.js';
import type { StoreLocks } from '../acquisition/acquiring.js';
import type { Fences } from '../acquisition/fence.js';
import type { Hold } from '../leases/lease.js';
import { lockModeOf } from '../options/lock-mode.js';
import type { WithLockOptions } from './service-options.js';

/**
 * Checks that the lock would not be released before the COMMIT of an open transaction. Two cases are exempt: the caller
 * of `acquire()` can release after the COMMIT, and a semaphore permit protects no rows.
 */
export function requireReleaseAfterCommit(fences: Fences, request: LockRequest): void {
  if (request.releasedBy === 'library' && request.mode.isFenced)
    fences.ambient.requireOutside('Lock', request.key);
}

/**
 * For a call with several keys, returns a function that tries to acquire a batch of them at once. Undefined if the keys
 * must be acquired one by one: an open transaction may already retain one, or the store gains nothing from a batch.
 */
export function batchTaker(
  locks: StoreLocks,
  fences: Fences,
  { permits, transaction }: WithLockOptions,
  holds: Hold[],
): ((batch: readonly LockRequest[]) => Promise<void>) | undefined {
  if (
    !locks.store.batchesAcquires ||
    !lockModeOf({ permits }).isExclusive ||
    fences.transactions
      .rulesForRequest()
      ?.some((rules) => rules.candidates(transaction, 'library').length > 0)
  )
    return undefined;
  return (batch) => {
    for (const request of batch) requireReleaseAfterCommit(fences, request);
    return locks.acquireFree(batch, holds);
  };
}
