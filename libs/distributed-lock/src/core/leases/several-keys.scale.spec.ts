import { type LockBench, lockBench, outcomeOf } from '../../../test/lock-bench.js';
import { after } from '../../../test/scripted-store.js';
import { contextChain } from '../context/async-context.js';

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
});
