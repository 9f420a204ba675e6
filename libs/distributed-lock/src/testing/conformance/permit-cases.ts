// Conformance cases for semaphore permits. They are part of `lockStoreConformance`.

import assert from 'node:assert/strict';

import type { LockClaim, LockStore } from '../../core/index.js';
import { skipFor } from '../optional-features.js';
import type { ConformanceCase, LockStoreHarness } from './conformance-case.js';
import {
  claimOn,
  findFree,
  release,
  LONG_MS,
  newKey,
  pauseBeyond,
  TIMEOUT_MS,
  renewOne,
  shortTtlMs,
  take,
  tryFor,
  withStores,
} from './actions.js';

export const permitCases: readonly ConformanceCase[] = [
  {
    name: 'lets in as many owners as a key has permits, of 40 that come at once, and each has a token of its own',
    run: (harness) =>
      withPermits(harness, async (...stores) => {
        const key = newKey();
        const contenders = Array.from({ length: 40 }, (_, i) => stores[i % stores.length] as LockStore);
        const responses = await Promise.all(contenders.map((store) => tryFor(store, permitOn(key, 5))));
        const tokens = responses.flatMap((response) => (response.kind === 'granted' ? response.token : []));
        assert.equal(tokens.length, 5, 'owners of a key with 5 permits');
        assert.equal(new Set(tokens).size, 5, `tokens: ${tokens.join(', ')}`);
      }),
  },
  {
    name: 'gives a permit on when it was released or has ended, and never the permits of those who renew',
    run: (harness) =>
      withPermits(harness, async (one, other) => {
        const key = newKey();
        const [unrenewed, released, alive] = [
          permitOn(key, 3, shortTtlMs(one)),
          permitOn(key, 3),
          permitOn(key, 3),
        ];
        for (const claim of [unrenewed, released, alive]) await take(one, claim);
        assert.equal((await tryFor(other, permitOn(key, 3))).kind, 'busy');
        assert.equal(await release(other, released), 'released');
        await take(other, permitOn(key, 3));
        assert.equal((await tryFor(other, permitOn(key, 3))).kind, 'busy');
        await pauseBeyond(harness, unrenewed);
        assert.equal(await renewOne(one, unrenewed), 'lost');
        await take(other, permitOn(key, 3));
        assert.equal(await release(one, unrenewed), 'not-owner');
        assert.equal((await tryFor(other, permitOn(key, 3))).kind, 'busy');
        assert.equal(await renewOne(other, alive), 'renewed');
      }),
  },
  {
    name: 'gives one permit to an owner that asks twice, and never shortens its lease',
    run: (harness) =>
      withPermits(harness, async (one, other) => {
        const claim = permitOn(newKey(), 2);
        assert.equal(await take(one, claim), await take(other, { ...claim, ttlMs: shortTtlMs(one) }));
        const found = await one.look?.(claim.key, TIMEOUT_MS);
        assert.ok(Number(found?.remainingMs) > shortTtlMs(one), `${found?.remainingMs} ms remain`);
        await take(one, permitOn(claim.key, 2));
        assert.equal((await tryFor(one, permitOn(claim.key, 2))).kind, 'busy');
      }),
  },
  {
    name: 'keeps a permit taken after its release for as long as asked, without an owner',
    run: (harness) =>
      withPermits(harness, async (one, other) => {
        const claim = permitOn(newKey(), 1);
        await take(one, claim);
        assert.equal(await release(one, claim, LONG_MS), 'released');
        assert.equal((await tryFor(other, permitOn(claim.key, 1))).kind, 'busy');
        assert.equal(await renewOne(one, claim), 'lost');
        assert.equal(await release(one, claim), 'not-owner');
      }),
  },
  {
    name: 'reports the limit of a key to a lock and to permits of another limit, until the key is free',
    run: (harness) =>
      withPermits(harness, async (one, other) => {
        const key = newKey();
        const [lock, permit] = [claimOn(key), permitOn(key, 5)];
        const reportedLimit = async (claim: LockClaim): Promise<unknown> => {
          const response = await tryFor(other, claim);
          return response.kind === 'busy' ? response.permits : response.kind;
        };
        await take(one, permit);
        assert.deepEqual([await reportedLimit(lock), await reportedLimit(permitOn(key, 4))], [5, 5]);
        await release(one, permit);
        await take(one, lock);
        assert.equal(await reportedLimit(permit), null);
        assert.equal(await renewOne(one, permit), 'lost');
        assert.equal(await release(one, permit), 'not-owner');
        await release(one, lock);
        await findFree(harness, other, key);
      }),
  },
  {
    name: 'reports the holders of the permits of a key',
    run: (harness) =>
      withPermits(harness, async (one, other) => {
        const claims = [permitOn(newKey(), 3)];
        claims.push({ ...(claims[0] as LockClaim), ownerId: claimOn('').ownerId });
        const tokens: number[] = [];
        for (const claim of claims) tokens.push(await take(one, claim));
        const found = await other.look?.(claims[0]?.key ?? '', TIMEOUT_MS);
        const holders = found ? [found, ...(found.others ?? [])] : [];
        assert.deepEqual(
          holders.map(({ ownerId, token, permits }) => ({ ownerId, token, permits })),
          claims.map(({ ownerId }, i) => ({ ownerId, token: tokens[i], permits: 3 })),
        );
      }),
  },
];

function permitOn(key: string, permits: number, ttlMs?: number): LockClaim {
  return { ...claimOn(key, ttlMs), permits };
}

function withPermits(
  harness: LockStoreHarness,
  work: (one: LockStore, other: LockStore) => Promise<void>,
): Promise<void> {
  return withStores(harness, 2, async (one, other) => {
    if (one.offersPermits) await work(one, other);
    else skipFor('offersPermits', harness);
  });
}
