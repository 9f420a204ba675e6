// Proves that a store has no record of release 0.1 or 0.2, so that calls need not look for their ids.
//
// Ids are digests, so a record does not show which release has written it. But a store that was once empty has only later
// records. The first boot that finds it empty notes that in a record of its own. See docs/adr/0027-stored-identities.md.

import { newOwnerId, sha256, withinTime, type Clock } from '../../core/index.js';
import type { IdempotencyStore } from '../store/idempotency-store.js';

const LABEL = 'store was empty';
/** No call has this id, because theirs are digests of a JSON array. */
const WAS_EMPTY_ID = sha256(LABEL);
const KEEP_MS = 50 * 365 * 86_400_000;
const TIMEOUT_MS = 5_000;

/** Never rejects: without a proof, calls look for the old ids. */
export async function mayHaveOldRecords(store: IdempotencyStore, clock: Clock): Promise<boolean> {
  if (store.kind === 'mongodb') return false; // It is younger than those releases.
  if (!store.isEmpty) return true;
  return withinTime(clock, TIMEOUT_MS, () => wasEmpty(store)).then(
    (isProven) => !isProven,
    () => true,
  );
}

async function wasEmpty(store: IdempotencyStore): Promise<boolean> {
  if (await store.read(WAS_EMPTY_ID, TIMEOUT_MS)) return true;
  // Another replica may have written the note since the read.
  if (!(await store.isEmpty?.(TIMEOUT_MS))) return (await store.read(WAS_EMPTY_ID, TIMEOUT_MS)) !== null;
  const [id, ownerId] = [WAS_EMPTY_ID, newOwnerId()];
  const terms = { fingerprint: '', leaseMs: TIMEOUT_MS, keepMs: KEEP_MS, takeOver: true, maxAttempts: 1_000 };
  const { kind } = await store.claim({ id, ownerId, label: LABEL, ...terms }, TIMEOUT_MS);
  if (kind === 'claimed')
    await store.settle(id, ownerId, { kind: 'freed', countsAttempt: true, keepMs: KEEP_MS }, TIMEOUT_MS);
  return true;
}
