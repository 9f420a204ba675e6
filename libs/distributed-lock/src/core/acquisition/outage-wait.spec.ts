import { gate, lockBench, outcomeOf, settled, type LockBench } from '../../../test/lock-bench.js';
import { after, connectionRefused, noResponse } from '../../../test/scripted-store.js';
import { markUnsent } from '../store/unsent.js';

const KEY = 'invoice:1';
const SKIP = { onBusy: 'skip' } as const;
const OUTAGES = [
  ['hangs', noResponse],
  ['rejects', connectionRefused],
] as const;

function disconnected(): Promise<never> {
  return Promise.reject(markUnsent(new Error('not connected')));
}

/** Makes every command fail for `forMs` from now. */
function outage({ clock, store }: LockBench, forMs: number, trouble: () => Promise<never>): void {
  const untilMs = clock.monotonicMs() + forMs;
  const script = <T>(_: unknown, forward: () => Promise<T>): Promise<T> =>
    clock.monotonicMs() < untilMs ? trouble() : forward();
  store.onAcquire = store.onRelease = store.onRenew = script;
}

function workFor({ clock }: LockBench, durationMs: number, value: unknown = 'ran'): () => Promise<unknown> {
  return () => after(clock, durationMs, () => Promise.resolve(value));
}

describe.each(OUTAGES)('while the store %s', (_, trouble) => {
  it('a skipping call waits for it, and then runs', async () => {
    const bench = lockBench();
    outage(bench, 15_000, trouble);
    const call = bench.locks.withLock(KEY, SKIP, () => 'ran');
    await bench.clock.advance(20_000);
    expect(await call).toBe('ran');
  });

  it('a skipping call waits for it, but not for a holder', async () => {
    const bench = lockBench();
    await bench.store.giveToAnother(KEY);
    outage(bench, 5_000, trouble);
    const call = bench.locks.withLock(KEY, SKIP, () => 'ran');
    await bench.clock.advance(8_000);
    expect(await call).toBeUndefined();
  });

  it('one of ten skipping calls on a key runs, however short its work is', async () => {
    const bench = lockBench();
    outage(bench, 8_000, trouble);
    const calls = Array.from({ length: 10 }, () => bench.locks.withLock(KEY, SKIP, () => 'ran'));
    await bench.clock.advance(12_000);
    expect(await Promise.all(calls)).toEqual(['ran', ...Array<undefined>(9)]);
  });

  it('ten waiting calls on a key keep their order and their waitMs', async () => {
    const bench = lockBench();
    outage(bench, 15_000, trouble);
    const order: number[] = [];
    const calls: Promise<unknown>[] = [];
    for (let i = 0; i < 10; i += 1) {
      // The later calls have the shorter waits, so their timers fire first.
      const work = (): Promise<unknown> => workFor(bench, 300, order.push(i))();
      calls.push(bench.locks.withLock(KEY, { waitMs: 6_000 - 200 * i }, work));
      await bench.clock.advance(10);
    }
    await bench.clock.advance(25_000);
    await Promise.all(calls);
    expect(order).toEqual([0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
  });

  it('the calls behind a holder whose release fails keep their waitMs', async () => {
    const bench = lockBench();
    const calls = Array.from({ length: 5 }, () => bench.locks.withLock(KEY, workFor(bench, 500)));
    await bench.clock.advance(400);
    outage(bench, 12_000, trouble);
    await bench.clock.advance(25_000);
    expect(await Promise.all(calls)).toEqual(Array(5).fill('ran'));
  });

  it('as many skipping calls run as there are permits', async () => {
    const bench = lockBench();
    Object.assign(bench.store, { offersPermits: true });
    outage(bench, 8_000, trouble);
    const options = { ...SKIP, permits: 3 };
    const calls = Array.from({ length: 10 }, () => bench.locks.withLock(KEY, options, workFor(bench, 3_000)));
    await bench.clock.advance(20_000);
    expect((await Promise.all(calls)).filter(Boolean)).toHaveLength(3);
    expect(bench.locks.busy).toBe(false);
  });

  it('a call starts again if its first key expires while it waits for the second', async () => {
    const bench = lockBench();
    bench.store.onAcquire = (_, forward) => {
      outage(bench, 16_000, trouble);
      return forward();
    };
    const call = bench.locks.withLock(['a', 'b'], SKIP, () => 'ran');
    await bench.clock.advance(30_000);
    expect(await call).toBe('ran');
  });

  it.each([
    [{}, 20_000],
    [{ waitMs: 0 }, 20_000],
    [{ outageWaitMs: 8_000 }, 8_000],
    [{ outageWaitMs: 1_000 }, 5_000],
    [{ waitMs: 30_000 }, 30_000],
  ])('calls with %j fail after %d ms', async (options, limitMs) => {
    const bench = lockBench();
    outage(bench, Infinity, trouble);
    const calls = [1, 2, 3].map(() => outcomeOf(bench.locks.acquire(KEY, options)));
    await bench.clock.advance(limitMs - 1);
    expect(bench.events.filter(({ type }) => type === 'refused')).toEqual([]);
    await bench.clock.advance(1_000);
    const error = { code: 'STORE_UNAVAILABLE', outcome: 'not-started' };
    expect(await Promise.all(calls)).toMatchObject([error, error, error]);
    expect(bench.locks.busy).toBe(false);
  });

  it('a signal and a shutdown end the wait', async () => {
    const bench = lockBench();
    outage(bench, Infinity, trouble);
    const aborter = new AbortController();
    // Most of these calls wait for a retry slot, or behind another caller of their key.
    const start = (name: string, signal?: AbortSignal): Promise<unknown>[] =>
      Array.from({ length: 100 }, (_, i) => outcomeOf(bench.locks.acquire(`${name}:${i % 50}`, { signal })));
    const [aborted, closed] = [start('a', aborter.signal), start('b')];
    await bench.clock.advance(7_000);
    aborter.abort('gone');
    expect(new Set(await Promise.all(aborted))).toEqual(new Set(['gone']));
    const closing = bench.locks.close(1_000);
    await bench.clock.advance(2_500);
    expect(await Promise.all(closed)).toMatchObject(Array(100).fill({ code: 'SHUTTING_DOWN' }));
    await closing;
  });
});

describe('outageWaitMs', () => {
  it('can be turned off', async () => {
    const bench = lockBench({ defaults: { outageWaitMs: 0 } });
    outage(bench, 1_000, connectionRefused);
    expect(await outcomeOf(bench.locks.tryAcquire(KEY))).toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('can be set in the defaults', async () => {
    const bench = lockBench({ defaults: { outageWaitMs: 3_000 } });
    outage(bench, 2_000, connectionRefused);
    const call = bench.locks.withLock(KEY, SKIP, () => 'ran');
    await bench.clock.advance(3_000);
    expect(await call).toBe('ran');
  });

  it.each([-1, NaN, null])('rejects %p', async (outageWaitMs) => {
    const call = lockBench().locks.acquire(KEY, { outageWaitMs: outageWaitMs as number });
    await expect(call).rejects.toThrow(`outageWaitMs is ${outageWaitMs}.`);
  });

  it('leaves a call all of its waitMs for a holder, and no more', async () => {
    const bench = lockBench();
    await bench.store.giveToAnother(KEY);
    outage(bench, 10_000, connectionRefused);
    const call = outcomeOf(bench.locks.acquire(KEY));
    await bench.clock.advance(14_999);
    expect(bench.events.filter(({ type }) => type === 'refused')).toEqual([]);
    await bench.clock.advance(300);
    expect(await call).toMatchObject({ code: 'LOCK_TIMEOUT' });
  });

  it('is one budget for all keys of a call', async () => {
    const { clock, store, locks } = lockBench({ defaults: { ttlMs: 60_000 } });
    store.onAcquire = ({ key }, forward) =>
      key === 'a' && clock.monotonicMs() > 15_000 ? forward() : connectionRefused();
    const call = outcomeOf(locks.withLock(['a', 'b'], SKIP, () => 'ran'));
    await clock.advance(20_000);
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE', key: 'b' });
    expect(await store.taken('a')).toBe(false);
  });

  it('does not prolong the wait for a busy key while another key fails', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother(KEY);
    store.onAcquire = ({ key }, forward) => (key === KEY ? forward() : connectionRefused());
    void outcomeOf(locks.acquire('on another node'));
    const call = outcomeOf(locks.acquire(KEY));
    await clock.advance(5_000);
    expect(await call).toMatchObject({ code: 'LOCK_TIMEOUT', waitedMs: 5_000 });
  });

  it('does not keep a held lease alive', async () => {
    const bench = lockBench();
    const call = outcomeOf(bench.locks.withLock(KEY, workFor(bench, 16_000)));
    await settled();
    outage(bench, 16_000, connectionRefused);
    await bench.clock.advance(17_000);
    expect(await call).toMatchObject({ code: 'LEASE_LOST' });
  });

  it('does not apply to an error that the store has marked as final', async () => {
    const { store, locks } = lockBench();
    store.onAcquire = () => Promise.reject(Object.assign(new Error('final'), { retryable: false }));
    expect(await outcomeOf(locks.tryAcquire(KEY))).toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });
});

describe('many calls that wait for the store', () => {
  it('have at most 32 attempts in flight when it returns, and all run', async () => {
    const bench = lockBench();
    const { clock, store, locks } = bench;
    store.onAcquire = disconnected;
    const calls = Array.from({ length: 2_000 }, (_, i) => locks.withLock(`key:${i}`, SKIP, () => 'ran'));
    await clock.advance(1_000);
    const storeResponds = gate();
    let [inFlight, most] = [0, 0];
    store.onAcquire = async (_, forward) => {
      most = Math.max(most, (inFlight += 1));
      await storeResponds.passed;
      inFlight -= 1;
      return forward();
    };
    await clock.advance(1_000);
    storeResponds.open();
    await clock.advance(1_000);
    expect(await Promise.all(calls)).toEqual(Array(2_000).fill('ran'));
    expect(most).toBe(32);
  });

  it('give up after outageWaitMs, also those that have never had their turn to retry', async () => {
    const { clock, store, locks, events } = lockBench({ defaults: { waitMs: 0, outageWaitMs: 3_000 } });
    store.onAcquire = noResponse;
    const calls = Array.from({ length: 100 }, (_, i) => outcomeOf(locks.acquire(`key:${i}`)));
    await clock.advance(3_300);
    expect(events.filter(({ type }) => type === 'refused')).toHaveLength(100);
    expect(await Promise.all(calls)).toMatchObject(Array(100).fill({ code: 'STORE_UNAVAILABLE' }));
    expect(store.acquires.length).toBeLessThanOrEqual(100 + 2 * 32);
  });

  it('are limited to 10 000, and a further one fails at once and says why', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = disconnected;
    const calls = Array.from({ length: 10_000 }, () => locks.withLock(KEY, SKIP, () => 'ran'));
    await clock.advance(1);
    const further = [KEY, 'another key'].map((key) => outcomeOf(locks.tryAcquire(key)));
    await clock.advance(1);
    const message = expect.stringContaining('10000 calls are already waiting') as string;
    expect(await Promise.all(further)).toMatchObject(Array(2).fill({ code: 'STORE_UNAVAILABLE', message }));
    const waiting = locks.withLock('with waitMs', () => 'ran');
    await clock.advance(300);
    store.onAcquire = (_, forward) => forward();
    await clock.advance(300);
    expect(await waiting).toBe('ran');
    expect((await Promise.all(calls)).filter(Boolean)).toHaveLength(1);

    outage({ clock, store } as LockBench, 100, disconnected);
    const later = locks.withLock(KEY, SKIP, () => 'ran');
    await clock.advance(1_000);
    expect(await later).toBe('ran');
  });
});
