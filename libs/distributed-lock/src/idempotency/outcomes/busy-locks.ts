// Tracks whether a call that failed on a busy lock can simply be retried with its key. Each attempt that the error
// passes through adds its verdict. The dashboard's reports and the `@Idempotent` routes read the result.
// See docs/adr/0026-one-life-cycle.md.

import { hasCode } from '../../core/index.js';

const isRetryable = new WeakMap<object, boolean>();

/**
 * Records the verdict of one attempt that has failed with `error`. Other errors than `LOCK_TIMEOUT` are ignored.
 *
 * @param retryRuns false if a retry of this attempt would not just run it again. An enclosing attempt cannot override that
 */
export function noteBusyLock(error: unknown, retryRuns: boolean): void {
  if (!hasCode(error, 'LOCK_TIMEOUT')) return;
  isRetryable.set(error as object, retryRuns && isRetryable.get(error as object) !== false);
}

/** True if `error` is a `LOCK_TIMEOUT`, and every idempotent call that has failed with it will run again on a retry. */
export function isRetryableBusyLock(error: unknown): boolean {
  return isRetryable.get(error as object) === true;
}
