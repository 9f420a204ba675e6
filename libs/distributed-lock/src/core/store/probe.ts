// Checks that a store works. The stores call it in `open()`, and the lock inspector calls it on demand.

import { newOwnerId } from '../runtime/platform.js';
import type { LockClaim, LockStore } from './store.js';

const PROBE_TTL_MS = 10_000;

/**
 * Acquires, renews and releases a real lock directly on the store, so that no event or metric counts it. A key that is held by a
 * concurrent probe counts as success.
 *
 * @throws the store's error
 */
export async function probeLock(store: LockStore, timeoutMs: number, key?: string): Promise<void> {
  const ownerId = newOwnerId();
  const ttlMs = Math.min(Math.max(PROBE_TTL_MS, store.minTtlMs), store.maxTtlMs ?? Infinity);
  const claim: LockClaim = { key: key ?? `probe:${ownerId}`, ownerId, ttlMs };
  const release = (): Promise<unknown> => store.release({ ...claim, keepForMs: 0 }, timeoutMs);
  try {
    if ((await store.tryAcquire(claim, timeoutMs)).kind === 'busy') return;
    const [renewal] = await store.renew([claim], timeoutMs);
    if (renewal !== 'renewed') throw new Error('a new lock could not be renewed');
  } catch (error) {
    // A lock left behind would make the next probe pass. If the release fails too, the lock expires.
    release().catch(() => undefined);
    throw error;
  }
  await release();
}

/**
 * Runs `tryOnce` up to once per cluster member. The store moves on to the next member after each connection failure.
 *
 * @param isFinal true for an error that every member would return
 * @throws the most specific error: a member that is down does not hide another member's certificate error
 */
export async function tryEachMember<T>(
  members: number,
  tryOnce: () => Promise<T>,
  isFinal: (error: unknown) => boolean,
): Promise<T> {
  let failure: unknown;
  for (let tried = 0; tried < members; tried += 1) {
    try {
      return await tryOnce();
    } catch (error) {
      if (isFinal(error)) throw error;
      if (tried === 0 || !/ECONNREFUSED|NoAnswer/.test(String(error))) failure = error;
    }
  }
  throw failure;
}
