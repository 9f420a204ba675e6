// Runs the application's after-commit hooks for `AdapterTransactions`.

import { warn } from '../core/index.js';
import { errorLine } from '../idempotency/index.js';

/**
 * Stops at the first hook that throws, as the ORMs do. If the transaction has stored a result, that error is only reported.
 * A retry gets the result too, and a caller that saw a failure might undo work that is committed.
 */
export async function runAfterCommit(
  hooks: readonly (() => unknown)[],
  { hasRecord }: { readonly hasRecord?: boolean },
): Promise<void> {
  try {
    for (const hook of hooks) await hook();
  } catch (error) {
    if (!hasRecord) throw error;
    warn('AFTER_COMMIT_HOOK_FAILED', { reason: errorLine(error) });
  }
}
