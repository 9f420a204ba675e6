// Refuses the duplicates that have waited for a declined attempt whose record is freed, as that of a service is.
// claim-run-settle.ts and transaction-with-claim.ts call it. See docs/adr/0039-a-method-names-its-steps.md.
//
// The attempt leaves an empty note before it frees its record. A call that has waited compares the age of that note with
// its own wait. If the note is younger, the call's sender has not seen the decline, so the call is no new try.

import { commandTimeoutMs, newOwnerId, sha256, withinTime } from '../../core/index.js';
import type { ClaimedAttempt, Procedure } from '../claims/claimed-attempt.js';
import type { RunOnceCall } from '../claims/owned-record.js';
import { PAYMENT_DECLINED } from '../claims/unanswered-requests.js';
import { claimUnconfirmed } from '../outcomes/idempotency-errors.js';
import { UNLIMITED_ATTEMPTS } from '../store/idempotency-store.js';

/** A waiting duplicate reads the note when the record is free, or when it gets the lock. */
const NOTE_MS = 10 * 60_000;
const NOTE_LABEL = 'declined call';

/** The places where Nest's exceptions, the SDKs of providers and HTTP clients have their status. */
interface WithStatus {
  readonly status?: unknown;
  readonly statusCode?: unknown;
  readonly response?: WithStatus;
}

function hasDeclineStatus(error: unknown): boolean {
  const { status, statusCode, response } = Object(error) as WithStatus;
  return [status, statusCode, response?.status, response?.statusCode].includes(PAYMENT_DECLINED);
}

/** Another request, such as one with another card, has another note. */
function noteIdOf({ identity, options }: RunOnceCall): string {
  return sha256(`declined ${identity.id} ${options.fingerprint}`);
}

/** Call it before a failed attempt frees its record. Never rejects: without a note, a duplicate runs as after any error. */
export async function noteIfDeclined(
  call: RunOnceCall,
  procedure: Pick<Procedure<unknown>, 'declineError'>,
  attempt: ClaimedAttempt,
  error: unknown,
): Promise<void> {
  if (!procedure.declineError || !(attempt.requests?.wasDeclined || hasDeclineStatus(error))) return;
  const { store, clock, options } = call;
  const timeoutMs = commandTimeoutMs(options.leaseMs);
  const [id, ownerId] = [noteIdOf(call), newOwnerId()];
  const terms = { fingerprint: '', label: NOTE_LABEL, leaseMs: options.leaseMs, keepMs: NOTE_MS };
  await withinTime(clock, timeoutMs, async () => {
    await store.claim({ id, ownerId, ...terms, takeOver: true, maxAttempts: UNLIMITED_ATTEMPTS }, timeoutMs);
    await store.settle(id, ownerId, { kind: 'freed', countsAttempt: true, keepMs: NOTE_MS }, timeoutMs);
  }).catch(() => undefined);
}

/**
 * Call it before the work of a call that has waited, and may follow a failed attempt.
 *
 * @throws the `declineError()` of the procedure, if an equal call was declined during the wait
 * @throws {StoreUnavailableError}
 */
export async function rejectIfDeclinedMeanwhile(
  call: RunOnceCall,
  procedure: Pick<Procedure<unknown>, 'declineError'>,
): Promise<void> {
  const { store, clock, options, local } = call;
  if (!procedure.declineError || local.waitingSinceMs === undefined) return;
  const timeoutMs = commandTimeoutMs(options.leaseMs);
  const note = await withinTime(clock, timeoutMs, () => store.read(noteIdOf(call), timeoutMs)).catch(
    (cause: unknown) => Promise.reject(claimUnconfirmed(call, cause)),
  );
  if (note && NOTE_MS - note.expiresInMs <= clock.monotonicMs() - local.waitingSinceMs)
    throw procedure.declineError();
}
