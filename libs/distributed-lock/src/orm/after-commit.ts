// Runs the application's after-commit hooks for `AdapterTransactions`.

import { emitProcessWarning } from '../core/index.js';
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
    emitProcessWarning(
      `An after-commit hook of an idempotent call has failed: ${errorLine(error)}. The transaction is committed, and returns ` +
        'its result. Later hooks did not run, and a retry runs none. Handle the error in the hook.',
      { type: 'LockWarning' },
    );
  }
}
