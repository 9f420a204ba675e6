import { setImmediate as turn } from 'node:timers/promises';

import { lockBench, ManualClock, outcomeOf, settled } from '../../../test/lock-bench.js';
import { after, ScriptedStore, noResponse } from '../../../test/scripted-store.js';
import { memoryStore } from '../../stores/memory/index.js';
import { LockService } from '../../locks/index.js';

const KEY = 'invoice:1';
const CROWD = 1_200;

/** Simulates CPU time: each reading advances the clock. */
class BusyClock extends ManualClock {
  #workedMs = 0;

  override monotonicMs(): number {
    return super.monotonicMs() + (this.#workedMs += 0.1);
  }
}

/** A service that records the most steps of callers in one turn of the event loop. */
function meteredService() {
  const clock = new BusyClock();
  const locks = new LockService({ stores: { default: memoryStore({ clock }) }, clock });
  const steps = { waiting: 0, inThisTurn: 0, mostInOneTurn: 0 };
  locks.events.subscribe(({ type }) => {
    if (type === 'waiting') steps.waiting += 1;
    if (steps.inThisTurn === 0) setImmediate(() => (steps.inThisTurn = 0));
    steps.mostInOneTurn = Math.max(steps.mostInOneTurn, ++steps.inThisTurn);
  });
  return { clock, locks, steps };
}

describe('a burst of callers for one key', () => {
  it('yields to the event loop while they arrive, wait and enter', async () => {
    const { locks, steps } = meteredService();
    const lease = await locks.acquire(KEY);
    const crowd = Array.from({ length: CROWD }, () =>
      locks.withLock(KEY, { waitMs: 600_000 }, () => 'entered'),
    );
    while (steps.waiting < CROWD) await turn();
    expect(await lease.release()).toBe('released');
    expect(new Set(await Promise.all(crowd))).toEqual(new Set(['entered']));
    expect(steps.mostInOneTurn).toBeLessThan(CROWD / 4);
  });

  it('yields too when all give up: by timeout, by their signal, or at shutdown', async () => {
    const { clock, locks, steps } = meteredService();
    const lease = await locks.acquire(KEY);
    const aborter = new AbortController();
    const limits = [{ waitMs: 5_000 }, { waitMs: 600_000, signal: aborter.signal }, { waitMs: 600_000 }];
    const crowd = Array.from({ length: CROWD }, (_, i) =>
      locks
        .withLock(KEY, limits[i % 3] ?? {}, () => 'entered')
        .catch((error: { code: string }) => error.code),
    );
    while (steps.waiting < CROWD) await turn();
    await clock.advance(5_000);
    await Promise.all(crowd.filter((_, i) => i % 3 === 0));
    aborter.abort({ code: 'GONE' });
    void locks.close();
    expect(new Set(await Promise.all(crowd))).toEqual(new Set(['LOCK_TIMEOUT', 'GONE', 'SHUTTING_DOWN']));
    await lease.release();
    expect(steps.mostInOneTurn).toBeLessThan(CROWD / 4);
  });

  it('keeps its order, and does not delay the callers of another key', async () => {
    const { locks } = meteredService();
    const order: number[] = [];
    const call = (i: number): Promise<unknown> =>
      locks.withLock(KEY, { waitMs: 600_000 }, () => order.push(i));
    const crowd = Array.from({ length: 2_000 }, (_, i) => call(i));
    await locks.withLock('invoice:2', () => undefined);
    expect(order.length).toBeLessThan(500);
    crowd.push(call(2_000));
    await Promise.all(crowd);
    expect(order).toEqual(Array.from({ length: 2_001 }, (_, i) => i));
    expect(locks.busy).toBe(false);
    await locks.close(0);
  });
});

describe('callers that give up', () => {
  const ROUND_TRIP_MS = 60;

  /** A lock service whose store has a high latency. */
  function farBench() {
    const bench = lockBench();
    bench.store.onAcquire = (_claim, forward) => after(bench.clock, ROUND_TRIP_MS, forward);
    bench.store.onRelease = (_request, forward) => after(bench.clock, ROUND_TRIP_MS, forward);
    return bench;
  }

  it('do not make a busy key look like an unavailable store, however slow the store is', async () => {
    for (const responseMs of [100, 400]) {
      const { clock, store, locks } = lockBench();
      await store.giveToAnother(KEY);
      store.onAcquire = (_claim, forward) => after(clock, responseMs, forward);
      const aborter = new AbortController();
      const first = outcomeOf(locks.withLock(KEY, { signal: aborter.signal }, () => 'entered'));
      await clock.advance(responseMs * 0.9);
      const meanwhile = locks.tryAcquire(KEY);
      await clock.advance(1);
      aborter.abort('gone');
      expect(await first).toBe('gone');
      const afterwards = locks.tryAcquire(KEY);
      await clock.advance(responseMs * 2);
      expect(await Promise.all([meanwhile, afterwards])).toEqual([null, null]);
      expect(locks.busy).toBe(false);
    }
  });

  it.each([
    ['at once', 0],
    ['one after the other', 1],
  ])('%s cost the next caller one round trip at the most, however many they were', async (_, everyMs) => {
    const { clock, store, locks } = farBench();
    const crowd: Promise<unknown>[] = [];
    const aborters = Array.from({ length: 500 }, () => new AbortController());
    for (const aborter of aborters) {
      crowd.push(outcomeOf(locks.withLock(KEY, { signal: aborter.signal }, () => 'entered')));
      if (everyMs === 0) continue;
      await clock.advance(everyMs);
      aborter.abort('gone');
    }
    await clock.advance(1);
    for (const aborter of aborters) aborter.abort('gone');
    const startedAtMs = clock.monotonicMs();
    const next = locks.withLock(KEY, () => clock.monotonicMs() - startedAtMs);
    await clock.advance(60_000);
    expect(await next).toBeLessThanOrEqual(2 * ROUND_TRIP_MS);
    await Promise.all(crowd);
    expect(store.acquires.length).toBeLessThan(10);
    expect(locks.busy).toBe(false);
    expect(clock.armed).toBe(0);
  });

  it('leave their attempt to the next caller, whose lease counts from when it was sent', async () => {
    const { clock, store, locks } = farBench();
    const aborter = new AbortController();
    const first = outcomeOf(locks.acquire(KEY, { ttlMs: 3_000, signal: aborter.signal }));
    await clock.advance(50);
    aborter.abort('gone');
    expect(await first).toBe('gone');
    const second = locks.acquire(KEY, { ttlMs: 3_000 });
    await clock.advance(10);
    const lease = await second;
    expect(lease).toMatchObject({ ownerId: store.acquires[0]?.ownerId });
    expect(lease.remainingMs).toBeLessThan(3_000 - ROUND_TRIP_MS);
    expect(store.acquires).toHaveLength(1);
    await Promise.all([lease.release(), clock.advance(ROUND_TRIP_MS)]);
    const third = locks.acquire(KEY);
    await clock.advance(ROUND_TRIP_MS);
    expect((await third).token).toBeGreaterThan(lease.token);
  });

  it('leave no grant that was requested with another ttl', async () => {
    const { clock, store, locks } = farBench();
    const aborter = new AbortController();
    const first = outcomeOf(locks.acquire(KEY, { ttlMs: 60_000, signal: aborter.signal }));
    await clock.advance(50);
    aborter.abort('gone');
    await first;
    const second = locks.acquire(KEY, { ttlMs: 3_000 });
    await clock.advance(4 * ROUND_TRIP_MS);
    expect((await second).ownerId).toBe(store.acquires.at(-1)?.ownerId);
    expect(store.acquires.at(-1)).toMatchObject({ ttlMs: 3_000 });
    expect(store.releases).toContainEqual(expect.objectContaining({ ownerId: store.acquires[0]?.ownerId }));
  });

  it('send nothing to a store with a concurrency limit if their attempt was still queued', async () => {
    const clock = new ManualClock();
    const store = Object.assign(new ScriptedStore(clock), { triesAtOnce: 1 });
    store.onAcquire = (_claim, forward) => after(clock, ROUND_TRIP_MS, forward);
    const locks = new LockService({ stores: { default: store }, clock });
    const aborter = new AbortController();
    const first = locks.acquire(KEY);
    const crowd = Array.from({ length: 100 }, (_, i) =>
      outcomeOf(locks.acquire(`order:${i}`, { signal: aborter.signal })),
    );
    await clock.advance(1);
    aborter.abort('gone');
    expect(new Set(await Promise.all(crowd))).toEqual(new Set(['gone']));
    await clock.advance(ROUND_TRIP_MS);
    await (await first).release();
    expect([store.acquires.length, store.releases.length]).toEqual([1, 1]);
    expect(locks.busy).toBe(false);
    expect(clock.armed).toBe(0);
  });

  it('leave no lock behind at shutdown', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = async (_claim, forward) => {
      await forward();
      return noResponse();
    };
    const aborter = new AbortController();
    const call = outcomeOf(locks.acquire(KEY, { signal: aborter.signal }));
    await settled();
    aborter.abort('gone');
    await call;
    await Promise.all([locks.close(0), clock.advance(1_000)]);
    expect(await store.taken(KEY)).toBe(false);
  });
});
