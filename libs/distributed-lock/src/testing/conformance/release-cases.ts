// Conformance cases for releasing a key and for looking up its holder. They are part of `lockStoreConformance`.

import assert from 'node:assert/strict';

import { skipFor } from '../optional-features.js';
import type { ConformanceCase } from './conformance-case.js';
import {
  assertRemaining,
  claimOn,
  findFree,
  findTaken,
  release,
  LONG_MS,
  newKey,
  outlive,
  TIMEOUT_MS,
  renewOne,
  shortTtlMs,
  SLACK_MS,
  take,
  takeWithin,
  withStores,
} from './actions.js';

export const releaseCases: readonly ConformanceCase[] = [
  {
    name: 'reports the holder of a key, and none once it is released',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const claim = claimOn(newKey());
        if (!other.look) return skipFor('look', harness);
        assert.equal(await other.look(claim.key, TIMEOUT_MS), null);
        const token = await take(one, claim);
        const found = await other.look(claim.key, TIMEOUT_MS);
        assert.deepEqual([found?.ownerId, found?.token], [claim.ownerId, token]);
        assertRemaining(harness, found?.remainingMs ?? null, { moreThan: 0, atMost: LONG_MS });
        assert.ok((found?.heldMs ?? 0) <= TIMEOUT_MS, `held for ${found?.heldMs} ms`);
        await release(one, claim, one.keepsReleasedKeys ? LONG_MS : 0);
        const afterRelease = await other.look(claim.key, TIMEOUT_MS);
        assert.deepEqual(
          afterRelease && [afterRelease.ownerId, afterRelease.token],
          one.keepsReleasedKeys ? ['', null] : null,
        );
      }),
  },
  {
    name: 'frees a released key at once, for every connection',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const claim = claimOn(newKey());
        await take(one, claim);
        assert.equal(await release(one, claim), 'released');
        await findFree(harness, other, claim.key);
      }),
  },
  {
    name: 'does not let a stale owner release its successor',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const stale = claimOn(newKey());
        await take(one, stale);
        await harness.evict(stale.key);
        const { claim: successor } = await takeWithin(other, stale.key, SLACK_MS);
        assert.equal(await release(one, stale), 'not-owner');
        assert.equal(await release(one, stale, LONG_MS), 'not-owner');
        await findTaken(one, stale.key);
        assert.equal(await renewOne(other, successor), 'renewed');
      }),
  },
  {
    name: 'accepts a release that is sent twice, and one of a key that was never taken',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const claim = claimOn(newKey());
        assert.equal(await release(one, claim), 'not-owner');
        await take(one, claim);
        assert.equal(await release(one, claim), 'released');
        assert.equal(await release(other, claim), 'not-owner');
        await findFree(harness, other, claim.key);
      }),
  },
  {
    name: 'does not release a grant that has expired',
    run: (harness) =>
      withStores(harness, 1, async (store) => {
        const claim = claimOn(newKey(), shortTtlMs(store));
        await take(store, claim);
        await outlive(harness, claim);
        assert.equal(await release(store, claim), 'not-owner');
        await takeWithin(store, claim.key, SLACK_MS);
      }),
  },
  {
    name: 'keeps a key taken after its release for as long as asked, or frees it where it cannot',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const claim = claimOn(newKey(), LONG_MS / 4);
        await take(one, claim);
        assert.equal(await release(one, claim, LONG_MS), 'released');
        if (!one.keepsReleasedKeys) return findFree(harness, other, claim.key);
        assertRemaining(harness, await findTaken(other, claim.key), {
          moreThan: LONG_MS / 2,
          atMost: LONG_MS,
        });
      }),
  },
  {
    name: 'frees a kept key when its time is over, also when the ttl was longer',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const claim = claimOn(newKey());
        await take(one, claim);
        const keepForMs = 300;
        const sentAtMs = performance.now();
        assert.equal(await release(one, claim, keepForMs), 'released');
        if (!one.keepsReleasedKeys) return findFree(harness, other, claim.key);
        await takeWithin(other, claim.key, keepForMs + SLACK_MS);
        const freeAfterMs = performance.now() - sentAtMs;
        assert.ok(freeAfterMs >= keepForMs - 2, `free after ${freeAfterMs} of ${keepForMs} ms`);
      }),
  },
  {
    name: 'gives a kept key to no owner: its last owner can neither renew, release nor take it',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const claim = claimOn(newKey());
        await take(one, claim);
        assert.equal(await release(one, claim, LONG_MS / 4), 'released');
        assert.equal(await renewOne(one, claim), 'lost');
        if (!one.keepsReleasedKeys) return findFree(harness, other, claim.key);
        assert.equal(await release(one, claim), 'not-owner');
        assert.equal(await release(one, claim, LONG_MS), 'not-owner');
        assert.equal((await one.tryAcquire(claim, LONG_MS)).kind, 'busy');
        assertRemaining(harness, await findTaken(other, claim.key), { moreThan: 0, atMost: LONG_MS / 4 });
      }),
  },
];
