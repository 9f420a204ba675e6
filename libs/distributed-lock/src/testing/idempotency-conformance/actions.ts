// The commands, assertions and time limits that the idempotency store conformance cases share.

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';

import type {
  ClaimAnswer,
  Claimed,
  FinalAnswer,
  IdempotencyStore,
  RecordClaim,
  RecordEnding,
  StoredRecord,
  StoredResult,
} from '../../idempotency/index.js';

import { pollUntilDue } from '../poll.js';
import type { IdempotencyStoreHarness } from './conformance-case.js';

/** A duration that outlasts every case: it exceeds the timeout of test runners, even on a slow machine. */
export const LONG_MS = 600_000;
/** A lease that is short enough for a case to wait until it expires. */
export const SHORT_LEASE_MS = 400;
/** The timeout of one store command. */
export const TIMEOUT_MS = 30_000;
/** How late a store may notice an expiry. */
export const SLACK_MS = 1_500;

/** A record id in the format that `IdempotencyService` uses. */
export function newId(): string {
  return randomBytes(32).toString('base64url');
}

/** A claim with a new, unique owner id. */
export function claimOn(id: string, terms: Partial<RecordClaim> = {}): RecordClaim {
  const ownerId = randomBytes(16).toString('hex');
  const lasting = { leaseMs: LONG_MS, keepMs: LONG_MS, takeOver: true, maxAttempts: 5 };
  return { id, ownerId, fingerprint: '1:same', label: 'contract', ...lasting, ...terms };
}

export function resultOf(body: string): StoredResult {
  return { outcome: 'value', codec: 'typed-json/1', body };
}

export const done = (body: string, keepMs = LONG_MS): RecordEnding => ({
  kind: 'done',
  result: resultOf(body),
  keepMs,
});
export const finalResponse = (body: string): FinalAnswer => ({ kind: 'answered', result: resultOf(body) });
export const freed = (countsAttempt: boolean): RecordEnding => ({
  kind: 'freed',
  countsAttempt,
  keepMs: LONG_MS,
});
export const lapsed = (countsAttempt: boolean): RecordEnding => ({ kind: 'lapsed', countsAttempt });
export const abandoned: RecordEnding = { kind: 'abandoned', keepMs: LONG_MS };
export const allEndings: readonly RecordEnding[] = [done('theirs'), freed(true), lapsed(true), abandoned];

export async function withStores(
  harness: IdempotencyStoreHarness,
  work: (one: IdempotencyStore, other: IdempotencyStore) => Promise<void>,
): Promise<void> {
  const stores = [await harness.connect(), await harness.connect()] as const;
  try {
    await work(...stores);
  } finally {
    await Promise.all(stores.map((store) => store.close()));
  }
}

export function sendClaim(store: IdempotencyStore, claim: RecordClaim): Promise<ClaimAnswer> {
  return store.claim(claim, TIMEOUT_MS);
}

/** Claims the record, and asserts that the claim succeeds. */
export async function take(store: IdempotencyStore, claim: RecordClaim): Promise<Claimed> {
  const response = await sendClaim(store, claim);
  assert.equal(response.kind, 'claimed', `the record should be free, and is ${response.kind}`);
  return response;
}

/** Claims a record that must become free within `limitMs`. */
export function takeWithin(store: IdempotencyStore, claim: RecordClaim, limitMs: number): Promise<Claimed> {
  return pollUntilDue(limitMs, 'the record should have been free by now', async () => {
    const response = await sendClaim(store, claim);
    if (response.kind === 'claimed') return response;
    assert.equal(response.kind, 'running');
    return undefined;
  });
}

export function settle(
  store: IdempotencyStore,
  { id, ownerId }: RecordClaim,
  ending: RecordEnding | FinalAnswer,
): Promise<string> {
  return store.settle(id, ownerId, ending, TIMEOUT_MS);
}

export function renew(store: IdempotencyStore, claim: RecordClaim, leaseMs = claim.leaseMs): Promise<string> {
  const { id, ownerId, keepMs } = claim;
  return store.renew({ id, ownerId, leaseMs, keepMs }, TIMEOUT_MS);
}

export function read(store: IdempotencyStore, id: string): Promise<StoredRecord | null> {
  return store.read(id, TIMEOUT_MS);
}

export async function stateOf(store: IdempotencyStore, id: string): Promise<string | undefined> {
  return (await read(store, id))?.state;
}

/** Asserts that the record is done, and that a new claim receives `body`. */
export async function assertDone(store: IdempotencyStore, id: string, body: string): Promise<void> {
  assert.deepEqual(await sendClaim(store, claimOn(id)), { kind: 'done', result: resultOf(body) });
}

export function pause(durationMs: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, durationMs));
}

/** Random whole numbers below a limit. The same seed gives the same numbers. */
export function seeded(seed: number): (below: number) => number {
  let state = seed;
  return (below) => {
    state = (Math.imul(state, 1_103_515_245) + 12_345) & 0x7fffffff;
    return (state >>> 8) % below;
  };
}
