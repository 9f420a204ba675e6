import { lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { after } from '../../../test/scripted-store.js';

const KEY = 'invoice:1';

describe('waiting for a busy key', () => {
  it('with waitMs 0 makes one attempt', async () => {
    const { store, locks } = lockBench();
    await store.giveToAnother(KEY, 3_000);
    const rejected = await outcomeOf(locks.acquire(KEY, { waitMs: 0 }));
    expect(rejected).toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'not-started', retryAfterMs: 3_000 });
    expect(store.acquires).toHaveLength(1);
    expect(await locks.tryAcquire(KEY)).toBeNull();
    expect(store.acquires).toHaveLength(2);
  });

  it('with waitMs 0 does not wait for a local holder either, and reports how long that one may take', async () => {
    const { clock, store, locks } = lockBench();
    const lease = await locks.acquire(KEY, { ttlMs: 3_000 });
    const rejected = outcomeOf(locks.acquire(KEY, { waitMs: 0 }));
    const none = locks.tryAcquire(KEY);
    await clock.advance(0);
    expect(await rejected).toMatchObject({ code: 'LOCK_TIMEOUT', retryAfterMs: 2_968 });
    expect(await none).toBeNull();
    await lease.release();
    expect(store.acquires).toHaveLength(1);
  });

  it('with waitMs Infinity continues until the key is free', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother(KEY, 60_000);
    const acquiring = locks.acquire(KEY, { waitMs: Infinity });
    await clock.advance(60_001);
    const lease = await acquiring;
    expect(lease.state.kind).toBe('acquired');
    await lease.release();
  });

  it('ends exactly after waitMs, with a final attempt at that time', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother(KEY);
    const rejected = outcomeOf(locks.acquire(KEY, { waitMs: 1_000 }));
    const tries: number[] = [];
    store.onAcquire = (_, forward) => {
      tries.push(clock.monotonicMs());
      return forward();
    };
    await clock.advance(1_000);
    expect(await rejected).toMatchObject({ code: 'LOCK_TIMEOUT', waitedMs: 1_000 });
    expect(tries.at(-1)).toBe(1_000);
    expect(clock.armed).toBe(0);
  });

  it('gets the key on the final attempt', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother(KEY, 1_000);
    const acquiring = locks.acquire(KEY, { waitMs: 1_000 });
    const acquiredAt = acquiring.then(() => clock.monotonicMs());
    await clock.advance(1_000);
    expect(await acquiredAt).toBe(1_000);
    await (await acquiring).release();
  });

  it('retries when the current lease expires, not later', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother(KEY, 40);
    const acquiring = locks.acquire(KEY);
    const acquiredAt = acquiring.then(() => clock.monotonicMs());
    await clock.advance(1_000);
    expect(await acquiredAt).toBeGreaterThanOrEqual(40);
    expect(await acquiredAt).toBeLessThanOrEqual(44); // the shortest pause is 4 ms
    await (await acquiring).release();
  });

  it('uses a new owner id for every attempt', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother(KEY);
    const rejected = outcomeOf(locks.acquire(KEY));
    await clock.advance(5_000);
    await rejected;
    const ids = store.acquires.map(({ ownerId }) => ownerId.slice(0, 32)); // the process name follows the id
    expect(ids.every((id) => /^[0-9a-f]{32}$/.test(id))).toBe(true);
    expect(new Set(ids).size).toBe(ids.length);
  });

  it('backs off with jitter, also at the longest pause', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother(KEY);
    const tries: number[] = [];
    store.onAcquire = (_, forward) => {
      tries.push(clock.monotonicMs());
      return forward();
    };
    const rejected = outcomeOf(locks.acquire(KEY, { waitMs: 20_000 }));
    await clock.advance(20_000);
    await rejected;
    const gaps = tries.slice(1, -1).map((atMs, i) => atMs - (tries[i] as number));
    const late = gaps.slice(6);
    expect(Math.max(...late)).toBeLessThanOrEqual(250);
    expect(Math.min(...late)).toBeGreaterThanOrEqual(125);
    expect(new Set(late.map(Math.round)).size).toBeGreaterThan(10);
    expect(tries.length).toBeLessThan(20_000 / 125 + 10);
  });

  it('needs no more attempts for 50 waiters in one process than for one', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother(KEY, 10_000);
    const waiters = Array.from({ length: 50 }, () =>
      locks.withLock(KEY, { waitMs: 60_000 }, () => after(clock, 5, settled)),
    );
    await clock.advance(9_999);
    expect(store.acquires.length).toBeLessThan(10_000 / 125 + 10);
    const before = store.acquires.length;
    await clock.advance(1_000);
    await Promise.all(waiters);
    expect(store.acquires.length - before).toBeLessThan(50 + 5);
  });

  it.each([0, -1, -5_000, NaN, '100', undefined])(
    'keeps its poll interval when a store reports the key as busy for %p ms',
    async (retryAfterMs) => {
      const { clock, store, locks } = lockBench();
      store.onAcquire = () => Promise.resolve({ kind: 'busy', retryAfterMs });
      const rejected = outcomeOf(locks.acquire(KEY, { waitMs: 1_000 }));
      await clock.advance(1_000);
      expect(await rejected).toMatchObject({ code: 'LOCK_TIMEOUT' });
      expect(store.acquires.length).toBeLessThan(260);
      expect(clock.armed).toBe(0);
    },
  );
});
