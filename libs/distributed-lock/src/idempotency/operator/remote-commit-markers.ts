// Lets the commit markers of a call expire after the command `resolve`, for `CallInspector`. The command line does not know the
// application's databases, so it reaches only the markers that share the table of the records.

import { describeDuration } from '../../core/index.js';
import type { SavedCall, SavedJournal } from '../journal/saved-call.js';
import type { IdempotencyStore } from '../store/idempotency-store.js';
import type { UnfinishedCalls } from './unfinished-calls.js';

/**
 * Returns what the operator must know about the markers, or undefined if the call has none. Never rejects, because the
 * call is resolved in any case.
 *
 * @param before the journal of the call before it was resolved
 */
export async function expireRemoteCommitMarkers(
  { calls, store }: { readonly calls: UnfinishedCalls; readonly store: IdempotencyStore },
  id: string,
  before: SavedJournal,
): Promise<string | undefined> {
  const { call, steps } = before;
  // After a done step, a transaction commits without a write to the journal.
  if (!call || !(call.mayHaveCommitted || steps.some(([, { state }]) => state === 'done'))) return undefined;
  let count: number | undefined;
  try {
    // While the entry is open, a rerun may still need the markers.
    if (await calls.openJournalOf(id)) return 'A replica will let the results of its transactions expire.';
    count = await store.expireMarkers?.(call.callId, call.retentionMs);
  } catch {
    // The text below says that they do not expire.
  }
  return count
    ? `The results of its transactions in this database expire in ${describeDuration(call.retentionMs)}. ` +
        `Any in another database do not. ${describeErasure(call)}`
    : `Any results of its transactions do not expire, because this command could not reach them. ${describeErasure(call)}`;
}

function describeErasure({ callId }: SavedCall): string {
  return `Their ids begin with "${callId}". See node_modules/nestjs-distributed-lock/docs/reference/command-line.md#results-of-a-resolved-call.`;
}
