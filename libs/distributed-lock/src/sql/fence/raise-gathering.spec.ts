import { ManualClock } from '../../../test/lock-bench.js';
import { type PoolLoad, RaiseGathering } from './raise-gathering.js';

const SATURATED = { size: 10, queued: 10 };

function setUp(load: PoolLoad | undefined) {
  const clock = new ManualClock();
  const pool = { load };
  const gathering = new RaiseGathering(() => pool.load, clock);
  const sentAtMs: number[] = [];
  const join = (timeoutMs = Infinity, signals: AbortSignal[] = []): void => {
    const send = () => void sentAtMs.push(clock.monotonicMs());
    const waiting = gathering.join(() => ({ timeoutMs, signals }));
    void (waiting ? waiting.then(send) : send());
  };
  return { clock, pool, join, sentAtMs };
}

describe('RaiseGathering', () => {
  it.each([undefined, { size: 10, queued: 0 }, { size: 10, queued: 9 }])(
    'delays nothing at a load of %j',
    (load) => {
      const { clock, join, sentAtMs } = setUp(load);
      join();
      expect([sentAtMs, clock.armed]).toEqual([[0], 0]);
    },
  );

  it('sends a group 40 ms after its first raise', async () => {
    const { clock, join, sentAtMs } = setUp(SATURATED);
    join();
    await clock.advance(30);
    join();
    await clock.advance(10);
    expect([sentAtMs, clock.armed]).toEqual([[40, 40], 0]);
  });

  it('sends a group of 16 at once', async () => {
    const { clock, join, sentAtMs } = setUp(SATURATED);
    for (let count = 0; count < 17; count++) join();
    await clock.advance(40);
    expect(sentAtMs).toEqual([...Array<number>(16).fill(0), 40]);
  });

  it("sends a group once the pool's queue is empty", async () => {
    const { clock, pool, join, sentAtMs } = setUp(SATURATED);
    join();
    pool.load = { size: 10, queued: 1 };
    await clock.advance(12);
    pool.load = { size: 10, queued: 0 };
    await clock.advance(3);
    expect([sentAtMs, clock.armed]).toEqual([[15], 0]);
  });

  it('sends a group once the load is unknown', async () => {
    const { clock, pool, join, sentAtMs } = setUp(SATURATED);
    join();
    pool.load = undefined;
    await clock.advance(5);
    expect([sentAtMs, clock.armed]).toEqual([[5], 0]);
  });

  it('sends a group when a signal of one of its calls aborts', async () => {
    const { clock, join, sentAtMs } = setUp(SATURATED);
    const controller = new AbortController();
    join();
    join(Infinity, [controller.signal]);
    await clock.advance(7);
    controller.abort();
    join(Infinity, [controller.signal]);
    await clock.advance(0);
    expect([sentAtMs, clock.armed]).toEqual([[7, 7, 7], 0]);
  });

  it('keeps each call within its limit, for any arrivals, limits and loads', async () => {
    const clock = new ManualClock();
    const below = (limit: number) => Math.floor(Math.random() * limit);
    let queued = 0;
    const gathering = new RaiseGathering(() => ({ size: 2, queued }), clock);
    const calls: Promise<{ delayMs: number; allowedMs: number }>[] = [];
    for (let count = 0; count < 500; count++) {
      queued = below(20);
      const [timeoutMs, joinedAtMs] = [below(100), clock.monotonicMs()];
      const allowedMs = queued < 2 ? 0 : Math.min(timeoutMs, 40);
      const sent = Promise.resolve(gathering.join(() => ({ timeoutMs, signals: [] })));
      calls.push(sent.then(() => ({ delayMs: clock.monotonicMs() - joinedAtMs, allowedMs })));
      await clock.advance(below(10));
    }
    await clock.advance(40);
    const results = await Promise.all(calls);
    expect(results.filter(({ delayMs, allowedMs }) => delayMs > allowedMs)).toEqual([]);
    expect(results.filter(({ delayMs }) => delayMs > 0).length).toBeGreaterThan(250);
    expect(clock.armed).toBe(0);
  });
});
