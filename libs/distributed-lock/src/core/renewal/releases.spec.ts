import { lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { after, connectionRefused, noResponse } from '../../../test/scripted-store.js';

const KEY = 'invoice:1';
const CALL = { ttlMs: 3_000, waitMs: 0, outageWaitMs: 0 };

describe('a grant that no call uses', () => {
  it('because its response was lost is released by owner id at once', async () => {
    const { store, locks } = lockBench();
    store.onAcquire = async (_, forward) => {
      await forward();
      return connectionRefused();
    };
    expect(await outcomeOf(locks.acquire(KEY, CALL))).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    await settled();
    expect(store.releases).toEqual([{ key: KEY, ownerId: store.acquires[0]?.ownerId, keepForMs: 0 }]);
    expect(await store.taken(KEY)).toBe(false);
  });

  it('because its response came too late is released at the timeout, and again when the response arrives', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = (_, forward) => after(clock, 2_000, forward); // takes the key long after the first release
    const call = outcomeOf(locks.acquire(KEY, CALL));
    await clock.advance(1_999);
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    expect(store.releases).toHaveLength(1);
    await clock.advance(1);
    expect(store.releases).toHaveLength(2);
    expect(await store.taken(KEY)).toBe(false);
    expect(clock.armed).toBe(0);
  });

  it('because its caller gave up meanwhile is released too', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = (_, forward) => after(clock, 900, forward);
    const aborter = new AbortController();
    const call = outcomeOf(locks.acquire(KEY, { ttlMs: 3_000, signal: aborter.signal }));
    await clock.advance(100);
    aborter.abort('gone');
    expect(await call).toBe('gone');
    await clock.advance(800);
    expect(store.acquires).toHaveLength(1);
    expect(await store.taken(KEY)).toBe(false);
  });

  it('because this process slept through its ttl is released, and the body does not start', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = async (_, forward) => {
      const response = await forward();
      clock.block(2_970);
      return response;
    };
    const work = jest.fn();
    expect(await outcomeOf(locks.withLock(KEY, CALL, work))).toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
    });
    expect(work).not.toHaveBeenCalled();
    await settled();
    expect(await store.taken(KEY)).toBe(false);
  });

  it('has its release retried until the store responds', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = async (_, forward) => {
      await forward();
      return connectionRefused();
    };
    store.onRelease = connectionRefused;
    await outcomeOf(locks.acquire(KEY, CALL));
    await clock.advance(1_000);
    expect(store.releases.length).toBeGreaterThan(3);
    expect(await store.taken(KEY)).toBe(true);
    store.onRelease = (_, forward) => forward();
    await clock.advance(1_000);
    expect(await store.taken(KEY)).toBe(false);
    expect(clock.armed).toBe(0);
  });

  it('is no longer released once it has expired', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = noResponse;
    store.onRelease = noResponse;
    await Promise.all([outcomeOf(locks.acquire(KEY, CALL)), clock.advance(1_500)]);
    await clock.advance(5_000);
    const sent = store.releases.length;
    await clock.advance(60_000);
    expect(store.releases).toHaveLength(sent);
    expect(clock.armed).toBe(0);
  });

  it('has one release in flight per key, however many attempts failed during the outage', async () => {
    const { clock, store, locks } = lockBench();
    let inFlight = 0;
    let most = 0;
    store.onAcquire = connectionRefused;
    store.onRelease = () => {
      most = Math.max(most, ++inFlight);
      return after(clock, 5, connectionRefused).finally(() => (inFlight -= 1));
    };
    const call = outcomeOf(locks.acquire(KEY, { ttlMs: 15_000, waitMs: 10_000, outageWaitMs: 0 }));
    await clock.advance(10_000);
    await call;
    expect(store.acquires.length).toBeGreaterThan(40);
    expect(most).toBe(1);
    expect(store.releases.length).toBeLessThan(30);
    store.onRelease = (_, forward) => forward();
    await clock.advance(2_000);
    const ids = new Set(store.releases.map(({ ownerId }) => ownerId));
    expect(store.acquires.filter(({ ownerId }) => !ids.has(ownerId))).toEqual([]);
    await clock.advance(30_000);
    expect(clock.armed).toBe(0);
  });

  it('of one key does not wait for that of another', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = async (_, forward) => {
      await forward();
      return connectionRefused();
    };
    store.onRelease = ({ key }, forward) => (key === 'invoice:0' ? noResponse() : forward());
    await Promise.all([0, 1, 2].map((i) => outcomeOf(locks.acquire(`invoice:${i}`, CALL))));
    await settled();
    expect(await Promise.all([0, 1, 2].map((i) => store.taken(`invoice:${i}`)))).toEqual([
      true,
      false,
      false,
    ]);
    await clock.advance(60_000);
    expect(clock.armed).toBe(0);
  });
});
