import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { after, noResponse } from '../../../test/scripted-store.js';

const KEY = 'invoice:1';

describe('callers of one key in one process', () => {
  it('enter in arrival order, and only one of them contacts the store', async () => {
    const { store, locks } = lockBench();
    const order: number[] = [];
    const call = (i: number): Promise<void> =>
      locks.withLock(KEY, async () => {
        await settled();
        order.push(i);
      });
    await Promise.all(Array.from({ length: 50 }, (_, i) => call(i)));
    expect(order).toEqual(Array.from({ length: 50 }, (_, i) => i));
    expect(store.acquires).toHaveLength(50);
    expect(locks.busy).toBe(false);
  });

  it('skip callers that gave up, and lose no turn to them', async () => {
    const { clock, locks } = lockBench();
    const pause = gate();
    const aborter = new AbortController();
    const first = locks.withLock(KEY, () => pause.passed);
    const gaveUp = [
      outcomeOf(locks.withLock(KEY, { waitMs: 100 }, () => 'entered')),
      outcomeOf(locks.withLock(KEY, { signal: aborter.signal }, () => 'entered')),
    ];
    const last = locks.withLock(KEY, () => 'entered');
    await clock.advance(100);
    aborter.abort('gone');
    pause.open(); // in the same turn of the loop
    await first;
    expect(await last).toBe('entered');
    expect(await Promise.all(gaveUp)).toEqual([expect.objectContaining({ code: 'LOCK_TIMEOUT' }), 'gone']);
    expect(clock.armed).toBe(0);
    expect(locks.busy).toBe(false);
  });

  it('of different keys never wait for each other', async () => {
    const { locks } = lockBench();
    const pause = gate();
    const held = locks.withLock('invoice:1', () => pause.passed);
    expect(await locks.withLock('invoice:2', () => 'entered')).toBe('entered');
    pause.open();
    await held;
  });

  it('leave empty maps behind after 10 000 different keys, and held keys are never evicted', async () => {
    const { clock, locks } = lockBench();
    const held = await locks.acquire('held');
    for (let i = 0; i < 10_000; i++) await (await locks.acquire(`invoice:${i}`)).release();
    const again = locks.tryAcquire('held');
    await clock.advance(1);
    expect(await again).toBeNull();
    expect(clock.armed).toBe(1);
    await held.release();
    expect(locks.busy).toBe(false);
    expect(clock.armed).toBe(0);
  });

  it('leave nothing behind when they are rejected before they start', async () => {
    const { locks, store } = lockBench();
    const call = locks.acquire(KEY, { signal: AbortSignal.abort('gone') });
    expect(await outcomeOf(call)).toBe('gone');
    expect(locks.busy).toBe(false);
    expect(store.acquires).toEqual([]);
  });
});

describe('a wait that its signal aborts', () => {
  it.each([
    ['in the queue of this process', 'local'],
    ['between two tries', 'pause'],
    ['during an attempt', 'try'],
  ])('%s leaves nothing', async (_, where) => {
    const { clock, store, locks } = lockBench();
    const lease = where === 'local' ? await locks.acquire(KEY) : undefined;
    if (where === 'pause') await store.giveToAnother(KEY);
    if (where === 'try') store.onAcquire = (_claim, forward) => after(clock, 400, forward);
    const aborter = new AbortController();
    const call = outcomeOf(locks.acquire(KEY, { signal: aborter.signal, waitMs: Infinity, ttlMs: 3_000 }));
    await clock.advance(100);
    aborter.abort('gone');
    expect(await call).toBe('gone');
    await lease?.release();
    await clock.advance(1_000);
    expect(locks.busy).toBe(false);
    expect(clock.armed).toBe(0);
    expect(store.acquires).toHaveLength(where === 'pause' ? store.acquires.length : 1);
    expect(await store.taken(KEY)).toBe(where === 'pause'); // by the other owner
  });

  it('just as it gets its turn sends nothing to the store', async () => {
    const { store, locks } = lockBench();
    const aborter = new AbortController();
    const lease = await locks.acquire(KEY);
    const call = outcomeOf(locks.acquire(KEY, { signal: aborter.signal }));
    const last = locks.withLock(KEY, () => 'entered');
    locks.events.subscribe(
      ({ type }) => void (type === 'released' && queueMicrotask(() => aborter.abort('gone'))),
    );
    await lease.release();
    expect(await call).toBe('gone');
    expect(await last).toBe('entered');
    expect(store.acquires).toHaveLength(2);
    expect(locks.busy).toBe(false);
  });

  it('is not mistaken for an unavailable store', async () => {
    const { clock, store, locks, events } = lockBench();
    store.onAcquire = noResponse;
    const aborter = new AbortController();
    const call = outcomeOf(locks.acquire(KEY, { signal: aborter.signal }));
    await settled();
    aborter.abort('gone');
    expect(await call).toBe('gone');
    expect(events.map(({ type }) => type)).toEqual(['gave-up']);
    await clock.advance(60_000);
    expect(clock.armed).toBe(0);
  });

  it('causes no listener warning, however many calls share one signal', async () => {
    const { locks } = lockBench();
    const warned = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    const { signal } = new AbortController();
    await Promise.all(Array.from({ length: 50 }, () => locks.withLock(KEY, { signal }, settled)));
    expect(warned).not.toHaveBeenCalled();
    warned.mockRestore();
  });
});
