// Finds a call's legacy record: one that an earlier release stored under another id, or that was stored before the
// application set `caller`. The option `findLegacyRecords: false` turns these look-ups off.
//
// The Nest layer has a file of the same name, which computes the former keys of a decorated call. The last two functions
// here compare fingerprints of 0.1 for record-matching.ts. They stay on, because current records have that version too.

import { commandTimeoutMs, exactKey, type KeySpace } from '../../core/index.js';
import type { RunOnceCall } from './owned-record.js';
import { claimUnconfirmed } from '../outcomes/idempotency-errors.js';
import type { StoredRecord } from '../store/idempotency-store.js';
import {
  fingerprintOfRequest,
  identityOf,
  isVersionedFingerprint,
  NO_FINGERPRINT,
  OF_DATA,
  type IdempotentCall,
  type RecordIdentity,
} from '../records/record-identity.js';

/**
 * The legacy records that may hold this call, in order of precedence. Undefined if there are none, as for most calls.
 */
export function legacyIdentitiesOf(
  call: string | IdempotentCall,
  { id, tenant, operation, caller, needsFingerprint }: RecordIdentity,
  keys: KeySpace,
): readonly RecordIdentity[] | undefined {
  const given: IdempotentCall = typeof call === 'string' ? { key: call } : call;
  const { formerKey, formerOperation = operation, formerlyShared: shared, withoutCaller } = given;
  const labelled = exactKey(given.key);
  const qualified = keys.within(tenant, labelled.key);
  const verbatim = keys.withinVerbatim(tenant, formerKey ? exactKey(formerKey).key : labelled.key);
  const formerCaller = shared ? shared.caller : caller;
  const isMoved = verbatim !== qualified || formerOperation !== operation || formerCaller !== caller;
  if (!isMoved && !withoutCaller) return undefined;
  const legacy: RecordIdentity[] = [...new Set(isMoved ? [qualified, verbatim] : [])].map((one) => ({
    shared,
    needsFingerprint,
    ...identityOf(labelled, one, tenant, formerOperation, formerCaller),
  }));
  if (withoutCaller) {
    const key = keys.within(tenant, exactKey(withoutCaller.key).key);
    legacy.unshift({ withoutCaller, ...identityOf(labelled, key, tenant, operation, withoutCaller.caller) });
  }
  return legacy.filter((one) => one.id !== id);
}

/**
 * Redirects the call to its legacy record, unless the current id has a record. That costs one round trip.
 *
 * @throws {StoreUnavailableError}
 */
export async function withExistingRecord<T>(call: RunOnceCall<T>): Promise<RunOnceCall<T>> {
  const { identity: current, legacyIdentities } = call;
  if (!legacyIdentities) return call;
  const identities = [current, ...legacyIdentities];
  const timeoutMs = commandTimeoutMs(call.options.leaseMs);
  const readAll = (): Promise<(StoredRecord | null)[]> =>
    Promise.all(identities.map(({ id }) => call.store.read(id, timeoutMs)));
  const recover = (cause: unknown): never => {
    throw claimUnconfirmed(call, cause);
  };
  const records = await call.leases.claimQueue.run(current.id, timeoutMs, readAll, { signals: [], recover });
  // The record of a failed attempt is reused, so that the retry forwards the same key to other services. The exception
  // is a record with another label, which several providers may have shared.
  for (const [i, identity] of identities.entries()) {
    const record = records[i];
    if (!record || (identity.label !== current.label && record.state === 'absent')) continue;
    const redirected = (identity.shared ? withSharedRecord : withFormerRecord)(call, identity, record);
    if (redirected) return redirected;
  }
  return call;
}

/**
 * Redirects a call to a legacy record. A record from before `caller` was set is compared by the fingerprint that the
 * call had then. Returns undefined if the record belongs to another sender.
 */
function withFormerRecord<T>(
  call: RunOnceCall<T>,
  identity: RecordIdentity,
  record: StoredRecord,
): RunOnceCall<T> | undefined {
  if (!identity.withoutCaller) return { ...call, identity };
  const { fingerprint = NO_FINGERPRINT, isStillInUse } = identity.withoutCaller;
  if (isStillInUse && record.fingerprint !== fingerprint) return undefined;
  return { ...call, identity, options: { ...call.options, fingerprint, givenFingerprint: fingerprint } };
}

/**
 * Redirects a call to a record that earlier releases shared among several calls. Those releases stored no fingerprint
 * in it, and this one always does. Returns undefined if the fingerprint shows that another call has taken the record.
 */
function withSharedRecord<T>(
  call: RunOnceCall<T>,
  identity: RecordIdentity,
  record: StoredRecord,
): RunOnceCall<T> | undefined {
  // If the shared record's last attempt failed, the first call to arrive takes it by storing this fingerprint. That
  // call then keeps the idempotency key that was forwarded to other services.
  const mark = fingerprintOfRequest(call.identity.id);
  const isOwn = record.fingerprint === mark;
  if (!isOwn && record.fingerprint !== NO_FINGERPRINT) return undefined;
  const fingerprint = isOwn || record.state === 'absent' ? mark : NO_FINGERPRINT;
  return {
    ...call,
    identity: isOwn ? { ...identity, shared: undefined } : identity,
    options: { ...call.options, fingerprint, givenFingerprint: fingerprint },
  };
}

/** Whether version 0.1 may have stored this fingerprint. Current fingerprints of arguments look the same. */
export function mayBeFrom01(fingerprint: string): boolean {
  return fingerprint.startsWith(OF_DATA) || !isVersionedFingerprint(fingerprint);
}

/**
 * True if 0.1 used another fingerprint algorithm for this call. Stores accept any fingerprint of another algorithm, so
 * they cannot compare the call with a record of 0.1.
 */
export function hadOtherVersionIn01({ givenFingerprint }: RunOnceCall['options']): boolean {
  if (givenFingerprint === NO_FINGERPRINT) return false;
  return !givenFingerprint.startsWith(OF_DATA) || !isVersionedFingerprint(givenFingerprint);
}
