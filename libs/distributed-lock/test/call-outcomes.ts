// Test helpers that give an idempotent call the outcome `unknown`, and read which calls the dashboard then lists.

import { markOutcomeUnknown } from '../src/core/index.js';
import type { LockService } from '../src/locks/index.js';
import { CallWatch } from '../src/operations/dashboard/call-watch.js';
import type { CallView, IdempotencyService } from '../src/idempotency/index.js';

/**
 * Marks the outcome of the enclosing idempotent calls as unknown, as a transaction does when its COMMIT gets no
 * response.
 */
export function reportUnknownCommit(): void {
  markOutcomeUnknown(new Error('COMMIT got no response'));
}

/** The records that the dashboard of this process lists as needing attention. */
export async function recordsOnDashboard(
  { runtime: { inspector, clock } }: LockService,
  idempotency: IdempotencyService,
): Promise<readonly CallView[]> {
  const activity = inspector.localActivity(inspector.mainStore);
  return (await new CallWatch(idempotency, clock).read(activity)).reported;
}
