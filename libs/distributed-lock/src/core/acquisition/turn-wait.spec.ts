import { lockBench, ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { after, noResponse, ScriptedStore } from '../../../test/scripted-store.js';
import { LockService } from '../../locks/index.js';

const KEY = 'invoice:1';

describe('a call whose waitMs ends before the caller ahead has a response', () => {
  it('reports an unavailable store once its own attempt would have timed out', async () => {
    const { clock, store, locks } = lockBench({ defaults: { outageWaitMs: 0 } });
    store.onAcquire = noResponse;
    void outcomeOf(locks.acquire(KEY));
    const call = outcomeOf(locks.acquire(KEY, { waitMs: 100 }));
    await clock.advance(1_000);
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE', waitedMs: 350 });
    expect(store.acquires).toHaveLength(1);
  });

  it('reports no outage while that attempt is queued behind those for other keys', async () => {
    const clock = new ManualClock();
    const store = Object.assign(new ScriptedStore(clock), { triesAtOnce: 1 });
    store.onAcquire = (_, forward) => after(clock, 200, forward);
    const locks = new LockService({ stores: { default: store }, clock });
    for (const key of ['a', 'b', 'c', 'd', KEY]) void locks.acquire(key);
    const call = outcomeOf(locks.acquire(KEY, { waitMs: 100 }));
    await clock.advance(1_500);
    expect(await call).toMatchObject({ code: 'LOCK_TIMEOUT', waitedMs: 1_000 });
  });
});

describe('a call without a wait, on a clock that stands still', () => {
  it('fails behind a holder in this process', async () => {
    const { locks } = lockBench();
    await locks.acquire(KEY);
    expect(await locks.tryAcquire(KEY)).toBeNull();
  });

  it('fails behind a caller that is about to get the lock', async () => {
    const { locks } = lockBench();
    const leases = await Promise.all([locks.tryAcquire(KEY), locks.tryAcquire(KEY)]);
    expect(leases.map((lease) => lease !== null)).toEqual([true, false]);
  });
});
