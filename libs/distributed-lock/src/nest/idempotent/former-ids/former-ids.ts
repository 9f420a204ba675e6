// Adds to a call's address what its record may have been stored under in earlier releases, or before `caller` was set.
// idempotency/former-ids/ reads those records.

import type { IdempotencyService } from '../../../idempotency/index.js';
import { ifComparable } from '../../requests/equivalent-calls.js';
import type { FileHashes } from '../../requests/http-payload.js';
import type { CallIdentity, RecordAddress } from '../call-identity.js';
import { argumentsIdentifyUser, fingerprintIn01, keysUpTo02, recordWithoutCaller } from './former-keys.js';

/** @param address what `identity` has computed with these `hashes` */
export function withFormerIds(
  address: RecordAddress,
  identity: CallIdentity,
  hashes: FileHashes | undefined,
  service: IdempotencyService,
): RecordAddress {
  if (identity.isUnkeyed) return address;
  const { facts } = identity;
  const { tenant, caller, key, operation } = address.call;
  const former = service.findsLegacyRecords
    ? {
        withoutCaller: recordWithoutCaller(facts, address),
        ...(service.mayHaveOldRecords && keysUpTo02(facts, address.call)),
      }
    : undefined;
  const isByArguments = !facts.method.keyOf && !facts.hasClientKey;
  // 0.2 stored neither the user nor a fingerprint for such a call.
  const needsFingerprint =
    isByArguments && address.isBoundToCredentials === true && !argumentsIdentifyUser(facts, undefined);
  const call = { tenant, caller, key, operation, former, needsFingerprint };
  const equivalentFingerprints = isByArguments
    ? address.equivalentFingerprints
    : (): Iterable<string | undefined> => withFormerFingerprints(address, identity, hashes);
  const { fingerprint, isBoundToCredentials, fingerprintFor } = address;
  return { call, fingerprint, equivalentFingerprints, isBoundToCredentials, fingerprintFor };
}

function* withFormerFingerprints(
  address: RecordAddress,
  identity: CallIdentity,
  hashes: FileHashes | undefined,
): Iterable<string | undefined> {
  const { method, data } = identity.facts;
  yield fingerprintIn01(method, data);
  yield* address.equivalentFingerprints?.() ?? [];
  if (!method.keyOf || !method.parametersIn08) return;
  // The fingerprints of 0.8 may lack the user whom a `(...args)` handler reads.
  const in08 = ifComparable(() =>
    identity.as({ ...method, ...method.parametersIn08, parametersIn08: undefined }),
  );
  const addressIn08 = ifComparable(() => in08?.address(hashes));
  if (!in08 || !addressIn08) return;
  yield addressIn08.fingerprint;
  yield* withFormerFingerprints(addressIn08, in08, hashes);
}
