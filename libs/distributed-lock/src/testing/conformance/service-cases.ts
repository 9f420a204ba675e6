// Conformance cases that use the store through `LockService`. They are part of `lockStoreConformance`.

import assert from 'node:assert/strict';

import { hasCode, type LockStore } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import type { ConformanceCase, LockStoreHarness } from './conformance-case.js';
import { withRenewableTtl } from './stalls.js';
import {
  assertRising,
  claimOn,
  findFree,
  findTaken,
  LONG_MS,
  newKey,
  pause,
  shortTtlMs,
  SLACK_MS,
  take,
  takeWithin,
  tryFor,
  withStores,
} from './actions.js';

const INCREMENTS = 10;

export const serviceCases: readonly ConformanceCase[] = [
  {
    name: 'loses no increment of several processes that count under one lock, and its tokens follow their order',
    run: (harness) =>
      withServices(harness, 3, async (services) => {
        const key = newKey();
        const history: { enteredAtMs: number; leftAtMs: number; token: number }[] = [];
        let count = 0;
        const increment = (service: LockService): Promise<void> =>
          service.withLock(key, { waitMs: LONG_MS }, async ({ token }) => {
            const enteredAtMs = performance.now();
            const read = count;
            await pause(1);
            count = read + 1;
            history.push({ enteredAtMs, leftAtMs: performance.now(), token });
          });
        await Promise.all(
          services.map(async (service) => {
            for (let i = 0; i < INCREMENTS; i += 1) await increment(service);
          }),
        );
        assert.equal(count, services.length * INCREMENTS);
        const ordered = history.sort((a, b) => a.enteredAtMs - b.enteredAtMs);
        const overlap = ordered.find(
          (entry, i) => i > 0 && entry.enteredAtMs < (ordered[i - 1]?.leftAtMs ?? 0),
        );
        assert.equal(overlap, undefined, 'two owners at once');
        assertRising(ordered.map(({ token }) => token));
      }),
  },
  {
    name: 'keeps a lease alive for three ttls while its holder works',
    run: (harness) =>
      withServices(harness, 1, ([service], [store]) =>
        withStores(harness, 1, (other) =>
          withRenewableTtl(store, async (ttlMs, timed) => {
            const key = newKey();
            const lease = await timed(service.acquire(key, { ttlMs }));
            const endsAtMs = performance.now() + 3 * ttlMs;
            while (performance.now() < endsAtMs) {
              await timed(findTaken(other, key));
              await pause(ttlMs / 10);
            }
            lease.assertHeld();
            assert.equal(await lease.release(), 'released');
            await findFree(harness, other, key);
          }),
        ),
      ),
  },
  {
    name: 'notifies an evicted holder at its next renewal, and does not reacquire the key',
    run: (harness) =>
      withServices(harness, 1, ([service], [store]) =>
        withStores(harness, 1, (other) =>
          withRenewableTtl(store, async (ttlMs, timed) => {
            const key = newKey();
            let abortedDuringWork = false;
            const work = service.withLock(key, { ttlMs }, async ({ signal }) => {
              await timed(harness.evict(key));
              const endsAtMs = performance.now() + 2 * ttlMs;
              while (!signal.aborted && performance.now() < endsAtMs) {
                await pause(ttlMs / 100);
              }
              abortedDuringWork = signal.aborted;
            });
            // The lease's own expiry would give another reason. The next assertion rules out that only the release
            // noticed the loss.
            await assert.rejects(work, { code: 'LEASE_LOST', reason: 'taken-over' });
            assert.ok(abortedDuringWork, 'a renewal should have reported the loss');
            await findFree(harness, other, key);
          }),
        ),
      ),
  },
  {
    name: 'leaves nothing behind of an acquire whose response never came',
    run: (harness) =>
      withStores(harness, 2, async (store, other) => {
        const key = newKey();
        const service = new LockService({ stores: { default: withLostAcquireResponses(store) } });
        const ttlMs = shortTtlMs(store) * 5;
        const rejection = await service.acquire(key, { ttlMs, waitMs: 100 }).catch((error: unknown) => error);
        assert.ok(
          hasCode(rejection, 'STORE_UNAVAILABLE'),
          `expected STORE_UNAVAILABLE, got ${String(rejection)}`,
        );
        await takeWithin(other, key, ttlMs + SLACK_MS);
        await service.close(0);
      }),
  },
  {
    name: 'lets an acquire whose holder died end with its ttl',
    run: (harness) =>
      withStores(harness, 1, async (other) => {
        const store = await harness.connect();
        const claim = claimOn(newKey(), shortTtlMs(store));
        await take(store, claim);
        await store.close();
        await takeWithin(other, claim.key, claim.ttlMs + SLACK_MS);
      }),
  },
  {
    name: 'keeps a key for its minimum hold beyond release and shutdown, or rejects the option',
    run: (harness) =>
      withServices(harness, 1, ([service], [store]) =>
        withStores(harness, 1, async (other) => {
          const key = newKey();
          const held = service.withLock(key, { ttlMs: LONG_MS, minHoldMs: LONG_MS / 2 }, () => 'done');
          if (!store.keepsReleasedKeys) return assert.rejects(held, { code: 'LOCK_CONFIG_INVALID' });
          assert.equal(await held, 'done');
          await service.close();
          await findTaken(other, key);
        }),
      ),
  },
];

/** Runs `work` with one service for each simulated process, and then closes the services and their stores. */
async function withServices<Count extends 1 | 3>(
  harness: LockStoreHarness,
  count: Count,
  work: (services: Many<LockService>, stores: Many<LockStore>) => Promise<void>,
): Promise<void> {
  const services: LockService[] = [];
  const stores: LockStore[] = [];
  try {
    while (services.length < count) {
      const store = await harness.connect();
      stores.push(store);
      services.push(new LockService({ stores: { default: store } }));
    }
    await work(services as unknown as Many<LockService>, stores as unknown as Many<LockStore>);
  } finally {
    await Promise.all(services.map((service) => service.close(0)));
  }
}

type Many<T> = readonly [T, ...T[]];

/** Wraps a store so that it executes each acquire, but never responds to it. */
function withLostAcquireResponses(store: LockStore): LockStore {
  return {
    kind: store.kind,
    minTtlMs: store.minTtlMs,
    keepsReleasedKeys: store.keepsReleasedKeys,
    tryAcquire: async (claim) => {
      await tryFor(store, claim);
      return new Promise(() => undefined);
    },
    renew: (claims, timeoutMs) => store.renew(claims, timeoutMs),
    release: (request, timeoutMs) => store.release(request, timeoutMs),
    close: () => Promise.resolve(),
  };
}
