// Decides whether a stored record belongs to the same request as a call. Each claim is sent through `sendClaim()` here.
//
// A store compares fingerprints as text, but one request can have several: an id can be spelled in several ways, and
// version 0.1 used other algorithms. Released versions read what we store, so the stored fingerprint cannot be
// normalized. Instead, the store's response to a duplicate is checked here. A first call needs no extra command.

import type { StoreCall } from './store-call.js';
import { sameRequest, type ClaimAnswer, type RecordClaim } from '../store/idempotency-store.js';
import { isVersionedFingerprint, NO_FINGERPRINT, OF_DATA } from '../records/record-identity.js';

/** Whether the fingerprint of a record belongs to the request of this call. */
export function matchesRequest({ options }: StoreCall, stored: string): boolean {
  const { fingerprint, givenFingerprint, equivalentFingerprints } = options;
  // 0.1 stored a fingerprint that was given as text without hashing it.
  if (stored === fingerprint || stored === givenFingerprint || stored === NO_FINGERPRINT) return true;
  const isStrict = options.comparesAllVersions || (mayBeFrom01(stored) && hadOtherVersionIn01(options));
  if (sameRequest(stored, fingerprint) && !isStrict) return true;
  for (const equivalent of equivalentFingerprints?.() ?? []) if (equivalent === stored) return true;
  return false;
}

/** Sends a claim, and corrects the response where the store's comparison differs from {@link matchesRequest}. */
export function sendClaim(
  call: StoreCall,
  claim: RecordClaim,
  timeoutMs: number,
  send: (claim: RecordClaim) => Promise<ClaimAnswer> = (one) => call.store.claim(one, timeoutMs),
): Promise<ClaimAnswer> {
  const checksReplays = call.options.comparesAllVersions || hadOtherVersionIn01(call.options);
  if (!checksReplays && !call.options.equivalentFingerprints) return send(claim);
  const check = async (response: ClaimAnswer): Promise<ClaimAnswer> => {
    const isExact = response.kind === 'done' && response.isExact;
    const stored = isExact ? claim.fingerprint : await storedFingerprint(call, claim, timeoutMs);
    if (stored === undefined) return send(claim); // the record has changed since
    if (!matchesRequest(call, stored)) return { kind: 'mismatch' };
    if (response.kind !== 'done') return send({ ...claim, fingerprint: stored });
    const isWithheld = call.identity.needsFingerprint && stored === NO_FINGERPRINT;
    return isWithheld ? { ...response, result: { ...response.result, outcome: 'omitted' } } : response;
  };
  // A custom store may return undefined. The caller reports that.
  return send(checksReplays ? { asksIfExact: true, ...claim } : claim).then((response) =>
    response?.kind === 'mismatch' || (checksReplays && response?.kind === 'done')
      ? check(response)
      : response,
  );
}

/** Undefined unless the record is running or done. */
async function storedFingerprint(
  { store }: StoreCall,
  { id }: RecordClaim,
  timeoutMs: number,
): Promise<string | undefined> {
  const record = await store.read(id, timeoutMs);
  return record?.state === 'running' || record?.state === 'done' ? record.fingerprint : undefined;
}

/**
 * True if the fingerprint has a format that release 0.1 stored. That does not prove its age: the current release uses
 * the same format for fingerprints of arguments.
 */
function mayBeFrom01(fingerprint: string): boolean {
  return fingerprint.startsWith(OF_DATA) || !isVersionedFingerprint(fingerprint);
}

/**
 * True if release 0.1 computed this call's fingerprint with a different algorithm. A store treats fingerprints of
 * different algorithms as matching, so it cannot detect a reused key when the record was written by 0.1.
 */
function hadOtherVersionIn01({ givenFingerprint }: StoreCall['options']): boolean {
  if (givenFingerprint === NO_FINGERPRINT) return false;
  return !givenFingerprint.startsWith(OF_DATA) || !isVersionedFingerprint(givenFingerprint);
}
