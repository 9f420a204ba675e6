// Lets a new try pass the stored decline of an earlier one. claim-run-settle.ts calls it.
//
// A decline is stored as any final error is, so a duplicate that has waited for it gets it, also on another replica. A
// call that arrives later deletes it. See docs/adr/0039-a-method-names-its-steps.md.

import { commandTimeoutMs, withinTime } from '../../core/index.js';
import { ClaimedAttempt } from '../claims/claimed-attempt.js';
import { readRecord } from '../claims/claiming.js';
import type { RunOnceCall } from '../claims/owned-record.js';
import type { Attempt } from '../options/idempotency-options.js';
import { claimUnconfirmed } from '../outcomes/idempotency-errors.js';
import type { ClaimAnswer } from '../store/idempotency-store.js';
import { storedErrorOf } from './results.js';

/** False if an earlier attempt has crashed, or a request got no answer. A new try would delete the only trace of that. */
export function isFreeOfDoubt(attempt: Attempt | undefined): boolean {
  return attempt instanceof ClaimedAttempt && !attempt.takenOver && !attempt.unanswered;
}

/** True if the response to a call's first claim may be due to a decline that this call has not waited for. */
export function mayFollowDecline(
  { options, local }: RunOnceCall,
  response: ClaimAnswer | undefined,
): boolean {
  if (!options.finalErrors?.isDecline) return false;
  // Another request, such as one with another card, is a new try even if it has waited.
  if (response?.kind === 'mismatch') return true;
  return !local.isDuplicate && response?.kind === 'done' && response.result.outcome === 'error';
}

/**
 * Deletes the record if it has a decline. Resolves with true if the claim is to be sent again.
 *
 * @throws {StoreUnavailableError}
 */
export async function forgetDecline(call: RunOnceCall): Promise<boolean> {
  const { store, clock, identity, options } = call;
  try {
    const record = await readRecord(call);
    // Another new try may have deleted it since. This call is then a duplicate of that one.
    if (record?.result?.outcome !== 'error') return true;
    if (!options.finalErrors?.isDecline?.(await storedErrorOf(call, record.result))) return false;
    const timeoutMs = commandTimeoutMs(options.leaseMs);
    // The fence keeps a late command from deleting the result of a newer try.
    await withinTime(clock, timeoutMs, () => store.forget(identity.id, timeoutMs, record.fence));
    return true;
  } catch (cause) {
    throw claimUnconfirmed(call, cause);
  }
}
