import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';

import type { Busy, Claim, Grant, LockStore } from '../../core/index.js';
import { pollUntilDue } from '../poll.js';
import type { LockStoreHarness } from './conformance-case.js';

/** Longer than any case runs, and no longer than any place keeps a lease: what is taken for it is taken throughout. */
export const LONG_MS = 120_000;
/** How long a case listens for one answer. */
export const TIMEOUT_MS = 30_000;
/** How late a place may notice what is due. */
export const SLACK_MS = 1_000;

export function newKey(): string {
  return `conformance:${randomBytes(8).toString('hex')}`;
}

/** A claim by an owner that nobody else is, with the longest name that an owner may have. */
export function claimOn(key: string, ttlMs = LONG_MS): Claim {
  return { key, ttlMs, ownerId: `${randomBytes(16).toString('hex')}conformance {"1"} 'billing'/1234` };
}

/** A ttl that a case can wait for. */
export function shortTtlMs(store: LockStore): number {
  return Math.max(store.minTtlMs * 2, 400);
}

export async function withStores<Count extends 1 | 2 | 4>(
  harness: LockStoreHarness,
  count: Count,
  work: (...stores: Stores[Count]) => Promise<void>,
): Promise<void> {
  const stores: LockStore[] = [];
  try {
    while (stores.length < count) stores.push(await harness.connect());
    await work(...(stores as Stores[Count]));
  } finally {
    await Promise.all(stores.map((store) => store.close()));
  }
}

interface Stores {
  1: [LockStore];
  2: [LockStore, LockStore];
  4: [LockStore, LockStore, LockStore, LockStore];
}

export function tryFor(store: LockStore, claim: Claim): Promise<Grant | Busy> {
  return store.tryAcquire(claim, TIMEOUT_MS);
}

/** Takes the key, which has to be free, and gives the token. */
export async function take(store: LockStore, claim: Claim): Promise<number> {
  const answer = await tryFor(store, claim);
  assert.equal(answer.kind, 'granted', `"${claim.key}" should be free`);
  return answer.token;
}

/** Asks for the key, which has to be taken by somebody else, and gives the remaining time that the store tells. */
export async function findTaken(store: LockStore, key: string): Promise<number | null> {
  const answer = await tryFor(store, claimOn(key));
  assert.equal(answer.kind, 'busy', `"${key}" should be taken`);
  return answer.retryAfterMs;
}

/** The key is free for others: takes it and gives it back. */
export async function findFree(harness: LockStoreHarness, store: LockStore, key: string): Promise<void> {
  if (harness.peek)
    assert.equal(await harness.peek(key), 'free', `"${key}" should be free in the store itself`);
  const claim = claimOn(key);
  await take(store, claim);
  assert.equal(await giveBack(store, claim), 'released');
}

export function giveBack(store: LockStore, { key, ownerId, permits }: Claim, keepForMs = 0): Promise<string> {
  return store.release({ key, ownerId, keepForMs, permits }, TIMEOUT_MS);
}

export async function renewOne(store: LockStore, claim: Claim): Promise<string | undefined> {
  const answers = await store.renew([claim], TIMEOUT_MS);
  assert.equal(answers.length, 1);
  return answers[0];
}

/** Acquires a key that must become free within `limitMs`. */
export function takeWithin(
  store: LockStore,
  key: string,
  limitMs: number,
): Promise<{ claim: Claim; token: number }> {
  return pollUntilDue(limitMs, `"${key}" is still taken after ${limitMs} ms`, async () => {
    const claim = claimOn(key);
    const response = await tryFor(store, claim);
    return response.kind === 'granted' ? { claim, token: response.token } : undefined;
  });
}

/** Waits until the ttl of a grant has passed, and what its place may add to it. */
export function pauseBeyond(harness: LockStoreHarness, { ttlMs }: Claim): Promise<void> {
  return pause(ttlMs + 50 + (harness.endsLateByMs ?? 0));
}

/** Waits until a grant that nobody renews has ended: where the place can be looked into, until it has ended there. */
export async function outlive(harness: LockStoreHarness, claim: Claim): Promise<void> {
  await pauseBeyond(harness, claim);
  const giveUpAtMs = performance.now() + TIMEOUT_MS;
  while (harness.peek && (await harness.peek(claim.key)) === 'taken') {
    assert.ok(performance.now() < giveUpAtMs, `"${claim.key}" stays taken`);
    await pause(10);
  }
}

export function pause(durationMs: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, durationMs));
}

export function assertRising(tokens: readonly number[]): void {
  const fell = tokens.findIndex((token, i) => i > 0 && token <= (tokens[i - 1] as number));
  assert.equal(fell, -1, `tokens should rise with each owner: ${tokens.join(', ')}`);
}

/** Checks the remaining time of a busy answer where the store tells one, and that it tells none where it cannot. */
export function assertRemaining(
  harness: LockStoreHarness,
  remainingMs: number | null,
  limits: { readonly moreThan: number; readonly atMost: number },
): void {
  if (!harness.tellsRemainingTime) return assert.equal(remainingMs, null);
  assert.ok(
    remainingMs !== null && remainingMs > limits.moreThan && remainingMs <= limits.atMost,
    `${remainingMs} ms remaining should be more than ${limits.moreThan} and at most ${limits.atMost}`,
  );
}
