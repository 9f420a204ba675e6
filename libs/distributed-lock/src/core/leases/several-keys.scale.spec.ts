import { type LockBench, lockBench, outcomeOf } from '../../../test/lock-bench.js';
import { after, noResponse } from '../../../test/scripted-store.js';
import { contextChain } from '../context/async-context.js';
import { currentLease } from './context.js';

const KEYS = Array.from({ length: 300 }, (_, i) => `item:${100 + i}`);

/** Each command takes 1 ms, so the clock counts sequential round trips. */
function batchingBench(): LockBench {
  const bench = lockBench();
  Object.assign(bench.store, { batchesAcquires: true });
  bench.store.onAcquire = (_, forward) => after(bench.clock, 1, forward);
  bench.store.onRelease = (_, forward) => after(bench.clock, 1, forward);
  return bench;
}

describe('a call with many keys', () => {
  it('acquires, fences and releases them in few round trips, and keeps the async context short', async () => {
    const { clock, locks } = batchingBench();
    let raised = 0;
    locks.fences.add({ raise: () => after(clock, 1, () => Promise.resolve(void (raised += 1))) });
    const call = locks.withLock(KEYS, () => [raised, contextChain.parts.length]);
    await clock.advance(40);
    expect(locks.busy).toBe(false);
    expect(await call).toEqual([KEYS.length, 2]);
  });

  it('holds no later key while it waits for an earlier one', async () => {
    const { clock, store, locks, events } = batchingBench();
    await store.giveToAnother('item:140');
    const call = locks.withLock(KEYS, (lease) => lease.each.map(({ key }) => key));
    await clock.advance(50);
    expect([await store.taken('item:139'), await store.taken('item:141')]).toEqual([true, false]);
    await store.drop('item:140');
    await clock.advance(300);
    expect(await call).toEqual(KEYS);
    expect(events.filter(({ type }) => type === 'acquired')).toHaveLength(KEYS.length);
  });

  it('asks for no key after a busy one if the store has no batches', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother('item:140');
    const call = locks.withLock(KEYS, () => 'ran');
    await clock.advance(50);
    expect([...new Set(store.acquires.map(({ key }) => key))]).toEqual(KEYS.slice(0, 41));
    await store.drop('item:140');
    await clock.advance(300);
    expect(await call).toBe('ran');
  });

  it('waits for a key that another call of this process holds, without asking the store for later ones', async () => {
    const { clock, store, locks } = batchingBench();
    const [holder] = await Promise.all([locks.acquire('item:140'), clock.advance(1)]);
    const call = locks.withLock(KEYS, () => 'ran');
    await clock.advance(50);
    expect(store.acquires.slice(1).map(({ key }) => key)).toEqual(KEYS.slice(0, 40));
    await Promise.all([holder.release(), clock.advance(50)]);
    expect(await call).toBe('ran');
  });

  it.each(['a fence fails', 'it is aborted'])('leaves no lock when %s in a batch', async (fault) => {
    const { clock, store, locks } = batchingBench();
    const aborter = new AbortController();
    if (fault === 'it is aborted') clock.schedule(10.5, () => aborter.abort(new Error('stop')));
    else
      locks.fences.add({
        raise: ({ key }) => (key === 'item:140' ? Promise.reject(new Error('down')) : Promise.resolve()),
      });
    const call = outcomeOf(locks.withLock(KEYS, { signal: aborter.signal }, () => 'ran'));
    await clock.advance(50);
    expect(await call).toBeInstanceOf(Error);
    expect(await Promise.all(KEYS.map((key) => store.taken(key)))).not.toContain(true);
    expect(locks.busy).toBe(false);
  });

  it.each(['item:100', 'item:350', 'item:399'])('reports that %s was lost during the work', async (key) => {
    const { store, locks } = lockBench();
    const call = locks.withLock(KEYS, () => store.giveToAnother(key).then(() => 'done'));
    await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST', key, value: 'done' });
    expect(store.releases).toHaveLength(KEYS.length);
  });

  it('has no lease for another key', async () => {
    const { locks } = lockBench();
    const keys = await locks.withLock(KEYS, () =>
      ['item:399', 'item:400'].map((key) => currentLease(key)?.key),
    );
    expect(keys).toEqual(['item:399', undefined]);
  });

  it('releases all of 2 000 keys when its work hangs beyond maxHoldMs', async () => {
    const { clock, store, locks } = lockBench();
    const keys = Array.from({ length: 2_000 }, (_, i) => `item:${i}`);
    void outcomeOf(locks.withLock(keys, { maxHoldMs: 1_000 }, noResponse));
    await clock.advance(1_001);
    expect([store.releases.length, locks.busy]).toEqual([2_000, false]);
  });
});
