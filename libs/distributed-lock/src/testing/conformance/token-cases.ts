// Conformance cases for fencing tokens and repeated acquires. They are part of `lockStoreConformance`.

import assert from 'node:assert/strict';

import { systemClock } from '../../core/index.js';
import { skipFor } from '../optional-features.js';
import type { ConformanceCase } from './conformance-case.js';
import {
  assertRemaining,
  assertRising,
  claimOn,
  findTaken,
  release,
  LONG_MS,
  newKey,
  TIMEOUT_MS,
  pause,
  pauseBeyond,
  shortTtlMs,
  SLACK_MS,
  take,
  takeWithin,
  tryFor,
  withStores,
} from './actions.js';

/** How far the clock of a test server may be behind ours. */
const CLOCK_SKEW_MS = 3_600_000;

export const tokenCases: readonly ConformanceCase[] = [
  {
    name: 'never lets a token fall or repeat: not after release, expiry, eviction or a kept key',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const key = newKey();
        const ttlMs = shortTtlMs(one);
        const tokens: number[] = [];
        const released = claimOn(key);
        tokens.push(await take(one, released));
        await release(one, released);
        tokens.push(await take(other, claimOn(key, ttlMs)));
        const afterExpiry = await takeWithin(one, key, ttlMs + SLACK_MS);
        tokens.push(afterExpiry.token);
        await harness.evict(key);
        const afterEviction = await takeWithin(other, key, SLACK_MS);
        tokens.push(afterEviction.token);
        await release(other, afterEviction.claim, one.keepsReleasedKeys ? 50 : 0);
        tokens.push((await takeWithin(one, key, SLACK_MS)).token);
        assertRising(tokens);
      }),
  },
  {
    name: 'orders the tokens of different keys as its tokenOrder states',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        if (one.tokenOrder === undefined) return skipFor('tokenOrder', harness);
        const tokens: number[] = [];
        for (const store of [one, other, one, other]) {
          const claim = claimOn(newKey());
          tokens.push(await take(store, claim));
          await release(store, claim);
        }
        if (one.tokenOrder === 'log') return assertRising(tokens);
        const earliest = (systemClock.wallMs() - CLOCK_SKEW_MS) * 1_000;
        assert.ok(
          Math.min(...tokens) > earliest,
          `The tokens ${tokens.join(', ')} are behind the time in microseconds.`,
        );
      }),
  },
  {
    name: 'never lets a token fall when its client closes and connects again',
    run: async (harness) => {
      const key = newKey();
      const tokens: number[] = [];
      for (let i = 0; i < 3; i += 1) {
        await withStores(harness, 1, async (store) => {
          const claim = claimOn(key);
          tokens.push(await take(store, claim));
          await release(store, claim);
        });
      }
      assertRising(tokens);
    },
  },
  {
    name: 'never lets a token fall over a restart, and connections from before it work again',
    run: (harness) =>
      withStores(harness, 2, async (survivor, before) => {
        const key = newKey();
        const claim = claimOn(key);
        const tokens = [await take(before, claim)];
        await release(before, claim);
        await take(survivor, claimOn(newKey()));
        await harness.restart();
        await withStores(harness, 1, async (after) => {
          const { claim: held, token } = await takeWithin(after, key, SLACK_MS);
          tokens.push(token);
          await release(after, held);
        });
        assertRising(tokens);
        await retryUntilReconnected(() => tryFor(survivor, claimOn(newKey())));
      }),
  },
  {
    name: 'responds to an acquire that is sent twice with the same token, and counts its ttl anew',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const key = newKey();
        const claim = claimOn(key, LONG_MS / 4);
        const token = await take(one, claim);
        assert.equal(await take(one, { ...claim, ttlMs: LONG_MS }), token);
        assert.equal(await take(other, { ...claim, ttlMs: LONG_MS }), token);
        assertRemaining(harness, await findTaken(other, key), { moreThan: LONG_MS / 2, atMost: LONG_MS });
      }),
  },
  {
    name: 'keeps an acquire that was sent twice for its second ttl',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        const claim = claimOn(newKey(), shortTtlMs(one));
        await take(one, claim);
        await take(one, { ...claim, ttlMs: LONG_MS });
        await pauseBeyond(harness, claim);
        await findTaken(other, claim.key);
      }),
  },
  {
    name: 'hands out tokens that are safe integers and above its floor',
    run: (harness) =>
      withStores(harness, 1, async (store) => {
        const floor = harness.tokenFloor();
        const token = await take(store, claimOn(newKey()));
        assert.ok(Number.isSafeInteger(token), `${token} should be a safe integer`);
        assert.ok(token > floor, `${token} should exceed ${floor}`);
      }),
  },
];

async function retryUntilReconnected(command: () => Promise<unknown>): Promise<void> {
  const startedAtMs = performance.now();
  for (;;) {
    try {
      return void (await command());
    } catch (error) {
      if (performance.now() - startedAtMs > TIMEOUT_MS) throw error;
      await pause(50); // the client is still reconnecting
    }
  }
}
