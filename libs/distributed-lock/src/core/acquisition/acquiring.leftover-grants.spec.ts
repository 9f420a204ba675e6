import { runInNewContext } from 'node:vm';
import { gate, lockBench, outcomeOf, settled, type LockBench } from '../../../test/lock-bench.js';
import { after, connectionRefused, noResponse } from '../../../test/scripted-store.js';
import { memoryStore } from '../../stores/memory/index.js';
import { Releases } from '../renewal/releases.js';
import type { LockClaim } from '../store/store.js';
import { markUnsent } from '../store/unsent.js';
import { LeftoverGrants } from './leftover-grants.js';

const KEY = 'invoice:1';
const SKIP = { onBusy: 'skip', ttlMs: 3_000, outageWaitMs: 0 } as const;

function skipping({ locks }: LockBench): Promise<unknown> {
  return outcomeOf(locks.withLock(KEY, SKIP, () => 'ran'));
}

function recover({ store }: LockBench): void {
  store.onAcquire = (_, forward) => forward();
  store.onRelease = (_, forward) => forward();
}

/** Lets a call fail. Its request is still on its way, and reaches the store when the returned function is called. */
async function abandonAttempt(bench: LockBench): Promise<() => Promise<unknown>> {
  let deliver!: () => Promise<unknown>;
  bench.store.onAcquire = (_, forward) => {
    deliver = forward;
    return connectionRefused();
  };
  expect(await skipping(bench)).toMatchObject({ code: 'STORE_UNAVAILABLE' });
  await settled();
  return deliver;
}

describe('a skipping call runs although its own process has left a lock behind', () => {
  it('by an attempt whose release has not been confirmed', async () => {
    const bench = lockBench();
    bench.store.onRelease = connectionRefused;
    const deliver = await abandonAttempt(bench);
    await deliver();
    recover(bench);
    expect(await skipping(bench)).toBe('ran');
  });

  it('by an attempt that arrived after its release', async () => {
    const bench = lockBench();
    const deliver = await abandonAttempt(bench);
    expect(bench.store.releases).toHaveLength(1);
    await deliver();
    recover(bench);
    expect(await skipping(bench)).toBe('ran');
  });

  it('by an attempt that arrived after a stall of many TTLs', async () => {
    const bench = lockBench();
    bench.store.onRelease = noResponse;
    const deliver = await abandonAttempt(bench);
    await bench.clock.advance(600_000);
    await deliver();
    recover(bench);
    expect(await skipping(bench)).toBe('ran');
  });

  it.each([
    ['rejected', connectionRefused],
    ['unanswered', noResponse],
  ])('by an attempt that timed out before a hundred %s ones', async (_, trouble) => {
    const bench = lockBench();
    const deliveries: (() => Promise<unknown>)[] = [];
    bench.store.onAcquire = (_, forward) => (deliveries.push(forward) === 1 ? noResponse() : trouble());
    for (let i = 0; i <= 100; i += 1) await Promise.all([skipping(bench), bench.clock.advance(1_500)]);
    await deliveries[0]?.();
    recover(bench);
    expect(await skipping(bench)).toBe('ran');
  });

  it('by a second attempt that arrives when the first one has been released', async () => {
    const bench = lockBench();
    const deliveries = [await abandonAttempt(bench), await abandonAttempt(bench)];
    recover(bench);
    bench.store.onAcquire = async (_, forward) => {
      await deliveries.pop()?.();
      return forward();
    };
    expect(await skipping(bench)).toBe('ran');
  });

  it('by a release that has failed, and awaits its retry', async () => {
    const bench = lockBench();
    bench.store.onRelease = connectionRefused;
    expect(await skipping(bench)).toBe('ran');
    await bench.clock.advance(1_000);
    recover(bench);
    expect(await skipping(bench)).toBe('ran');
  });

  it('by a release that is still in flight', async () => {
    const bench = lockBench();
    bench.store.onRelease = (_, forward) => after(bench.clock, 500, forward);
    const first = skipping(bench);
    await bench.clock.advance(100);
    const second = skipping(bench);
    await bench.clock.advance(1_000);
    expect(await Promise.all([first, second])).toEqual(['ran', 'ran']);
  });

  it('by the grant of an aborted call, whose release is slow', async () => {
    const bench = lockBench();
    const { clock, store, locks } = bench;
    const response = gate();
    const aborter = new AbortController();
    store.onAcquire = (_, forward) => response.passed.then(forward);
    store.onRelease = (_, forward) => after(clock, 500, forward);
    const aborted = outcomeOf(locks.acquire(KEY, { signal: aborter.signal }));
    await settled();
    aborter.abort('gone');
    expect(await aborted).toBe('gone');
    response.open();
    await settled();
    const call = skipping(bench);
    await clock.advance(1_000);
    expect(await call).toBe('ran');
  });
});

describe('a busy key after an outage', () => {
  it('is skipped if another owner holds it, and stays with that owner', async () => {
    const bench = lockBench();
    await abandonAttempt(bench);
    recover(bench);
    await bench.store.giveToAnother(KEY);
    expect(await skipping(bench)).toBeUndefined();
    expect(await bench.store.taken(KEY)).toBe(true);
  });

  it('counts as an unavailable store while the own release fails', async () => {
    const bench = lockBench();
    bench.store.onRelease = connectionRefused;
    await skipping(bench);
    const call = skipping(bench);
    await bench.clock.advance(1_500);
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' });
  });

  it('counts as an unavailable store if the release of an attempt that may have arrived late fails', async () => {
    const bench = lockBench();
    const deliver = await abandonAttempt(bench);
    await deliver();
    recover(bench);
    bench.store.onRelease = connectionRefused;
    expect(await skipping(bench)).toMatchObject({
      code: 'STORE_UNAVAILABLE',
      cause: { message: 'connection refused' },
    });
    expect(bench.store.releases).toHaveLength(2);
  });

  it('costs no further release once no request can be on its way', async () => {
    const bench = lockBench();
    await abandonAttempt(bench);
    recover(bench);
    await bench.store.giveToAnother(KEY);
    await skipping(bench);
    await bench.clock.advance(120_000);
    await skipping(bench);
    const { acquires, releases } = bench.store;
    const before = [acquires.length + 1, releases.length];
    await skipping(bench);
    expect([acquires.length, releases.length]).toEqual(before);
  });

  it('costs only the release of its holder, however many calls have failed', async () => {
    const store = memoryStore();
    const bench = lockBench({ stores: { default: store } });
    const tryAcquire = jest.spyOn(store, 'tryAcquire').mockImplementation(connectionRefused);
    for (let i = 0; i < 100; i += 1) await skipping(bench);
    await settled();
    const [late] = tryAcquire.mock.calls[50] as [LockClaim, number];
    tryAcquire.mockRestore();
    await store.tryAcquire(late, 1_000);
    const release = jest.spyOn(store, 'release');
    expect(await bench.locks.tryAcquire(KEY)).not.toBeNull();
    expect(release.mock.calls.map(([{ ownerId }]) => ownerId)).toEqual([late.ownerId]);
  });
});

describe('a failed attempt', () => {
  it('is not released if it never left the process', async () => {
    const bench = lockBench();
    bench.store.onAcquire = () => Promise.reject(markUnsent(new Error('not connected')));
    expect(await skipping(bench)).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    await settled();
    expect(bench.store.releases).toEqual([]);
  });

  it('has its error quoted if that comes from another VM context, as under Jest', async () => {
    const bench = lockBench();
    bench.store.onAcquire = () => Promise.reject(runInNewContext('new Error("ECONNREFUSED")') as Error);
    expect(await skipping(bench)).toHaveProperty('message', expect.stringContaining('failed: ECONNREFUSED'));
  });
});

describe('the failed releases of a long outage', () => {
  it('are limited to 20 000, and the oldest is forgotten first', () => {
    const { clock, store } = lockBench();
    const leftovers = new LeftoverGrants(clock, store, new Releases(clock));
    const keys = Array.from({ length: 20_002 }, (_, i) => `invoice:${i}`);
    for (const key of keys) leftovers.noteFailedRelease(key, { key, ownerId: 'ours', keepForMs: 0 });
    expect(keys.filter((key) => leftovers.versionOf(key) === 0)).toEqual(['invoice:0', 'invoice:1']);
  });
});
