import type { RunOnceCall } from '../claims/owned-record.js';
import { hadOtherVersionIn01, mayBeFrom01 } from '../compatibility/legacy-records.js';
import { sameRequest, type ClaimAnswer, type RecordClaim } from '../records/idempotency-store.js';
import { NO_FINGERPRINT } from '../records/record-identity.js';

/*
 * A store compares fingerprints as text. But one request can have several: an id can be spelled in several ways, and version 0.1 used
 * other algorithms. Released versions read what we store, so the stored fingerprint cannot be normalized. Instead, the store's verdict on
 * a duplicate is checked here. A first call pays nothing for this.
 */

/** Whether the fingerprint of a record belongs to the request of this call. */
export function matchesRequest({ options }: RunOnceCall, stored: string): boolean {
  const { fingerprint, givenFingerprint, equivalentFingerprints } = options;
  // 0.1 stored a fingerprint that was given as text without hashing it.
  if (stored === fingerprint || stored === givenFingerprint || stored === NO_FINGERPRINT) return true;
  const isStrict = options.comparesAllVersions || (mayBeFrom01(stored) && hadOtherVersionIn01(options));
  if (sameRequest(stored, fingerprint) && !isStrict) return true;
  for (const equivalent of equivalentFingerprints?.() ?? []) if (equivalent === stored) return true;
  return false;
}

/** Sends a claim, and corrects the reply where the store's comparison differs from {@link matchesRequest}. */
export function sendClaim(
  call: RunOnceCall,
  claim: RecordClaim,
  timeoutMs: number,
  send: (claim: RecordClaim) => Promise<ClaimAnswer> = (one) => call.store.claim(one, timeoutMs),
): Promise<ClaimAnswer> {
  const checksReplays = call.options.comparesAllVersions || hadOtherVersionIn01(call.options);
  if (!checksReplays && !call.options.equivalentFingerprints) return send(claim);
  const check = async (reply: ClaimAnswer): Promise<ClaimAnswer> => {
    const record = await call.store.read(claim.id, timeoutMs);
    if (record?.state !== 'running' && record?.state !== 'done') return send(claim); // it has changed since
    if (!matchesRequest(call, record.fingerprint)) return { kind: 'mismatch' };
    if (reply.kind !== 'done') return send({ ...claim, fingerprint: record.fingerprint });
    const isWithheld = call.identity.needsFingerprint && record.fingerprint === NO_FINGERPRINT;
    return isWithheld ? { ...reply, result: { ...reply.result, outcome: 'omitted' } } : reply;
  };
  // A custom store may reply with nothing. The caller reports that.
  return send(claim).then((reply) =>
    reply?.kind === 'mismatch' || (checksReplays && reply?.kind === 'done') ? check(reply) : reply,
  );
}
