// Finds a call's former record: one that release 0.1 or 0.2 stored under another id, or that was stored before the
// application set `caller`. nest/idempotent/former-ids/ adds what only a decorated call knows of those ids.

import { commandTimeoutMs, exactKey, type KeySpace } from '../../core/index.js';
import type { RunOnceCall } from '../claims/owned-record.js';
import { claimUnconfirmed } from '../outcomes/idempotency-errors.js';
import type { StoredRecord } from '../store/idempotency-store.js';
import {
  fingerprintOfRequest,
  identityOf,
  NO_FINGERPRINT,
  type IdempotentCall,
  type RecordIdentity,
} from '../records/record-identity.js';

/**
 * Returns the ids under which this call's record may have been stored by an earlier release, or before the application
 * set `caller`, in order of precedence. Undefined if there are none, as for most calls.
 *
 * @param hasOldRecords false if the store provably has no record of 0.1 or 0.2
 */
export function formerIdentitiesOf(
  call: string | IdempotentCall,
  { id, tenant, operation, caller, needsFingerprint }: RecordIdentity,
  keys: KeySpace,
  hasOldRecords = true,
): readonly RecordIdentity[] | undefined {
  const given: IdempotentCall = typeof call === 'string' ? { key: call } : call;
  const {
    formerKey,
    formerOperation = operation,
    formerlyShared: shared,
    withoutCaller,
  } = given.former ?? {};
  if (!hasOldRecords && !withoutCaller) return undefined;
  const labelled = exactKey(given.key);
  const qualified = keys.within(tenant, labelled.key);
  const verbatim = keys.withinVerbatim(tenant, formerKey ? exactKey(formerKey).key : labelled.key);
  const formerCaller = shared ? shared.caller : caller;
  const isMoved =
    hasOldRecords && (verbatim !== qualified || formerOperation !== operation || formerCaller !== caller);
  if (!isMoved && !withoutCaller) return undefined;
  const former: RecordIdentity[] = [...new Set(isMoved ? [qualified, verbatim] : [])].map((one) => ({
    shared,
    ...identityOf(labelled, one, tenant, formerOperation, formerCaller, needsFingerprint),
  }));
  if (withoutCaller) {
    const key = keys.within(tenant, exactKey(withoutCaller.key).key);
    former.unshift({ withoutCaller, ...identityOf(labelled, key, tenant, operation, withoutCaller.caller) });
  }
  return former.filter((one) => one.id !== id);
}

/**
 * Returns the call with the identity of its former record, if such a record exists and there is none under the current
 * id. Otherwise returns the call unchanged. Reading the records costs one round trip.
 *
 * @throws {StoreUnavailableError}
 */
export async function withExistingRecord<T>(call: RunOnceCall<T>): Promise<RunOnceCall<T>> {
  const { identity: current, formerIdentities } = call;
  if (!formerIdentities) return call;
  const identities = [current, ...formerIdentities];
  const timeoutMs = commandTimeoutMs(call.options.leaseMs);
  const readAll = (): Promise<(StoredRecord | null)[]> =>
    Promise.all(
      identities.map(({ id }) =>
        call.local.failsOpen ? readAndNoteRecord(call, id, timeoutMs) : call.store.read(id, timeoutMs),
      ),
    );
  const recover = (cause: unknown): never => {
    throw claimUnconfirmed(call, cause);
  };
  const waitMs = call.local.responseWaitMs(timeoutMs);
  const records = await call.leases.claimQueue.run(current.id, waitMs, readAll, { signals: [], recover });
  // Use the first record that exists. That includes the record of a failed attempt (state `absent`), so that the retry
  // forwards the same idempotency key to other services. Skip a failed record that was stored under another operation
  // name or key template, because several Nest providers may have shared it.
  for (const [i, identity] of identities.entries()) {
    const record = records[i];
    if (!record || (identity.label !== current.label && record.state === 'absent')) continue;
    const redirected = (identity.shared ? withSharedRecord : withFormerRecord)(call, identity, record);
    if (redirected) return redirected;
  }
  return call;
}

/** Notes an existing record at once, because another of the reads, or the claim, may fail. */
async function readAndNoteRecord(
  { store, local }: RunOnceCall,
  id: string,
  timeoutMs: number,
): Promise<StoredRecord | null> {
  const record = await store.read(id, timeoutMs);
  if (record && record.state !== 'absent') local.hasSeenRecord = true;
  return record;
}

/**
 * Returns a copy of the call that uses the record stored under its former id. If that record dates from before the
 * application set `caller`, the copy also uses the fingerprint that the call had then. Returns undefined if the record
 * belongs to another client.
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
 * Redirects a call to a former record that earlier releases shared among several calls. Those releases stored no
 * fingerprint in such a record, whereas this release always stores one. So a fingerprint other than this call's means
 * that another call has taken the record, and the function returns undefined.
 */
function withSharedRecord<T>(
  call: RunOnceCall<T>,
  identity: RecordIdentity,
  record: StoredRecord,
): RunOnceCall<T> | undefined {
  // Earlier releases let several calls share this record. If its last attempt failed, the first call to arrive reserves
  // it by storing this fingerprint of its own record id. That call then reuses the idempotency key that the failed
  // attempt forwarded to other services.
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
