// Tracks whether a call that failed on a busy lock can simply be retried with the same key. As the error propagates
// through nested idempotent calls, each one records whether a retry would run it again. The dashboard's reports and the
// `@Idempotent` routes read the combined answer. See docs/adr/0026-one-life-cycle.md.

import { hasCode } from '../../core/index.js';

const isRetryable = new WeakMap<object, boolean>();

/**
 * Records whether an attempt that failed with a `LOCK_TIMEOUT` error can simply be retried. Other errors are ignored.
 *
 * @param retryRuns whether a retry would just run this attempt's work again. Once a nested attempt has passed false for
 * this error, an enclosing attempt cannot change it to true
 */
export function noteBusyLock(error: unknown, retryRuns: boolean): void {
  if (!hasCode(error, 'LOCK_TIMEOUT')) return;
  isRetryable.set(error as object, retryRuns && isRetryable.get(error as object) !== false);
}

/** True if `error` is a `LOCK_TIMEOUT`, and every idempotent call that has failed with it will run again on a retry. */
export function isRetryableBusyLock(error: unknown): boolean {
  return isRetryable.get(error as object) === true;
}
