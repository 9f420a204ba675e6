import { setTimeout as pause } from 'node:timers/promises';

import type { LockStore } from 'nestjs-distributed-lock';
import type { LockClaim } from 'nestjs-distributed-lock/store';

import { eventually } from './eventually.js';

const ROUNDS = 5;
const TIMEOUT_MS = 30_000;

/** Expects that a listener is woken at each release, whoever took the key in between, and by none after its end. */
export async function expectWokenAtEveryRelease(
  listening: LockStore,
  other: LockStore,
  claim: LockClaim,
): Promise<void> {
  let woken = 0;
  const watch = listening.watch?.(claim.key, () => (woken += 1));
  for (let i = 0; i < ROUNDS; i += 1) {
    await other.tryAcquire({ ...claim, ownerId: `${i}` }, TIMEOUT_MS);
    await eventually(() => expect(watch?.hears).toBe(true));
    await pause(50);
    const before = woken;
    await other.release({ ...claim, ownerId: `${i}`, keepForMs: 0 }, TIMEOUT_MS);
    await eventually(() => expect(woken).toBeGreaterThan(before));
  }
  watch?.stop();
  const before = woken;
  await other.tryAcquire(claim, TIMEOUT_MS);
  await other.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS);
  await pause(100);
  expect(woken).toBe(before);
}
