import { lockBench } from '../../../test/lock-bench.js';
import type { LockOptions } from '../options/options.js';

/** Sets up a lock service with a fence that records the maximum delay allowed for each raise. */
function setUp() {
  const bench = lockBench();
  const delaysMs: number[] = [];
  bench.locks.fences.add({
    gather: (_lease, limitOf) => void delaysMs.push(limitOf().timeoutMs),
    raise: () => Promise.resolve(),
  });
  return { ...bench, delaysMs };
}

const TIMING = { waitMs: 5_000, ttlMs: 30_000, maxHoldMs: 60_000 };
const work = () => undefined;

describe('the allowed delay of a fence raise', () => {
  it.each<[LockOptions, number]>([
    [{}, 300],
    [{ waitMs: 0 }, 0],
    [{ waitMs: 20 }, 10],
    [{ waitMs: Infinity, maxHoldMs: Infinity }, 300],
    [{ ttlMs: 1_000 }, 10],
    [{ ttlMs: 3_000, maxHoldMs: 2_000 }, 20],
  ])('with %j is %d ms', async (options, expectedMs) => {
    const { locks, delaysMs } = setUp();
    await locks.withLock('invoice:1', { ...TIMING, ...options }, work);
    expect(delaysMs).toEqual([expectedMs]);
  });

  it('is 0 for a contended key', async () => {
    const { locks, clock, delaysMs } = setUp();
    const calls = Promise.all([1, 2].map(() => locks.withLock('invoice:1', TIMING, work)));
    await clock.advance(100);
    await calls;
    expect(delaysMs).toEqual([0, 0]);
  });

  it('is 0 under another lock', async () => {
    const { locks, delaysMs } = setUp();
    await locks.withLock('invoice:1', TIMING, () => locks.withLock('invoice:2', TIMING, work));
    expect(delaysMs).toEqual([300, 0]);
  });

  it('is 0 for a call with several keys', async () => {
    const { locks, delaysMs } = setUp();
    const keys = Array.from({ length: 20 }, (_, id) => `invoice:${id}`);
    await locks.withLock(keys, TIMING, work);
    expect(delaysMs).toEqual(keys.map(() => 0));
  });

  it('is 0 in an open transaction, which occupies a connection', async () => {
    const { locks, delaysMs } = setUp();
    locks.runtime.transactions.add({ isInTransaction: () => true });
    await locks.withLock('invoice:1', TIMING, work);
    expect(delaysMs).toEqual([0]);
  });
});
