import { lockBench, outcomeOf } from '../../../test/lock-bench.js';
import { connectionRefused, noResponse } from '../../../test/scripted-store.js';
import type { Busy } from '../store/store.js';

const KEY = 'invoice:1';
const BUSY: Busy = { kind: 'busy', retryAfterMs: null };
const NO_OUTAGE_WAIT = { defaults: { outageWaitMs: 0 } };

describe('without outageWaitMs, a store that is unavailable', () => {
  it.each([
    ['hangs', noResponse],
    ['rejects', connectionRefused],
    [
      'throws',
      () => {
        throw new Error('not connected');
      },
    ],
  ])('and %s is never mistaken for a busy key, and bounds the wait', async (_, trouble) => {
    const { clock, store, locks, events } = lockBench(NO_OUTAGE_WAIT);
    store.onAcquire = trouble;
    const call = outcomeOf(locks.acquire(KEY, { waitMs: 500 }));
    await clock.advance(760);
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started', statusCode: 503 });
    expect(events).toContainEqual(expect.objectContaining({ type: 'acquire-unanswered' }));
    expect(events.at(-1)).toMatchObject({ type: 'refused', code: 'STORE_UNAVAILABLE' });
  });

  it('has its error quoted in the message, or is reported as not responding', async () => {
    const messageOf = async (trouble: typeof connectionRefused): Promise<string> => {
      const { clock, store, locks } = lockBench(NO_OUTAGE_WAIT);
      store.onAcquire = trouble;
      const call = outcomeOf(locks.acquire(KEY, { waitMs: 500 }));
      await clock.advance(760);
      return ((await call) as Error).message;
    };
    const wrongType = (): never => {
      throw new Error('WRONGTYPE the key holds another kind of value');
    };
    expect(await messageOf(wrongType)).toContain('failed: WRONGTYPE the key holds another kind of value');
    expect(await messageOf(noResponse)).toContain('did not respond');
  });

  it('is not reported as a busy key to callers that are queued behind the attempt', async () => {
    for (const trouble of [noResponse, connectionRefused]) {
      const { clock, store, locks } = lockBench(NO_OUTAGE_WAIT);
      store.onAcquire = trouble;
      const calls = Array.from({ length: 20 }, () => outcomeOf(locks.acquire(KEY, { waitMs: 500 })));
      await clock.advance(1_000);
      const codes = (await Promise.all(calls)).map((error) => (error as { code?: string }).code);
      expect(new Set(codes)).toEqual(new Set(['STORE_UNAVAILABLE']));
    }
  });

  it('makes tryAcquire reject instead of reporting a busy key', async () => {
    const { clock, store, locks } = lockBench(NO_OUTAGE_WAIT);
    store.onAcquire = noResponse;
    const call = outcomeOf(locks.tryAcquire(KEY));
    await clock.advance(2_000);
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE', waitedMs: 2_000 });
  });

  it('and recovers within waitMs only delays the call', async () => {
    const { clock, store, locks } = lockBench(NO_OUTAGE_WAIT);
    store.onAcquire = connectionRefused;
    const acquiring = locks.acquire(KEY, { waitMs: 5_000 });
    await clock.advance(2_000);
    store.onAcquire = (_, forward) => forward();
    const failed = store.acquires.length;
    await clock.advance(300);
    expect(store.acquires).toHaveLength(failed + 1);
    expect(await (await acquiring).release()).toBe('released');
  });

  it('is judged by the last attempt: busy and then unavailable, or the reverse', async () => {
    const { clock, store, locks } = lockBench(NO_OUTAGE_WAIT);
    store.onAcquire = () => (clock.monotonicMs() < 500 ? Promise.resolve(BUSY) : connectionRefused());
    const away = outcomeOf(locks.acquire(KEY, { waitMs: 1_000 }));
    await clock.advance(1_000);
    expect(await away).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    store.onAcquire = () => (clock.monotonicMs() < 1_500 ? connectionRefused() : Promise.resolve(BUSY));
    const busy = outcomeOf(locks.acquire(KEY, { waitMs: 1_000 }));
    await clock.advance(1_000);
    expect(await busy).toMatchObject({ code: 'LOCK_TIMEOUT' });
  });

  it.each([
    ["'1'", '1'],
    ["'OK'", 'OK'],
    ['null', null],
    ['undefined', undefined],
    ['1', 1],
    ['a grant without a token', { kind: 'granted' }],
    ['a grant with a text for a token', { kind: 'granted', token: '7' }],
    ['a grant with a bigint for a token', { kind: 'granted', token: 7n }],
    ['a grant with a token beyond 2^53', { kind: 'granted', token: 2 ** 53 }],
    ['a grant of another spelling', { kind: 'GRANTED', token: 7 }],
  ])('and responds with %s has granted nothing', async (_, response) => {
    const { clock, store, locks } = lockBench(NO_OUTAGE_WAIT);
    store.onAcquire = () => Promise.resolve(response);
    const work = jest.fn();
    const call = outcomeOf(locks.withLock(KEY, { waitMs: 0 }, work));
    await clock.advance(1_000);
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' });
    expect(work).not.toHaveBeenCalled();
    expect(store.releases[0]).toMatchObject({ ownerId: store.acquires[0]?.ownerId });
  });
});

describe('a store that responds 1.5 seconds late', () => {
  it.each([{}, { waitMs: 0 }, { onBusy: 'skip' }, { onBusy: 'skip', minHoldMs: 2_000 }] as const)(
    'grants the lock to a call with %j',
    async (options) => {
      const { clock, store, locks } = lockBench();
      const tryAcquire = store.tryAcquire.bind(store);
      store.tryAcquire = async (...args) => {
        await new Promise<void>((resolve) => clock.schedule(1_500, resolve));
        return tryAcquire(...args);
      };
      const work = jest.fn();
      const call = outcomeOf(locks.withLock(KEY, { ttlMs: 30_000, ...options }, work));
      await clock.advance(1_500);
      await call;
      expect(work).toHaveBeenCalledTimes(1);
    },
  );
});
