import { gate, lockBench, ManualClock, outcomeOf, settled } from '../../test/lock-bench.js';
import { after, connectionRefused, ScriptedStore, noResponse } from '../../test/scripted-store.js';
import { LockService } from './lock-service.js';

const KEY = 'invoice:1';
const TTL = { ttlMs: 3_000 };

describe('closing the service', () => {
  it('rejects new calls at once, without contacting the store', async () => {
    const { store, locks, events } = lockBench();
    await locks.close();
    expect(await outcomeOf(locks.withLock(KEY, () => 'entered'))).toMatchObject({
      code: 'SHUTTING_DOWN',
      outcome: 'not-started',
      statusCode: 503,
    });
    await expect(locks.tryAcquire(KEY)).rejects.toMatchObject({ code: 'SHUTTING_DOWN' });
    expect(store.acquires).toEqual([]);
    expect(events).toContainEqual(expect.objectContaining({ type: 'refused', code: 'SHUTTING_DOWN' }));
  });

  it.each([
    ['in the queue of this process', 'local'],
    ['for a busy key', 'busy'],
    ['for a response of the store', 'response'],
  ])('rejects calls that wait %s', async (_, where) => {
    const { clock, store, locks } = lockBench();
    const pause = gate();
    const held = where === 'local' ? locks.withLock(KEY, TTL, () => pause.passed) : undefined;
    if (where === 'busy') await store.giveToAnother(KEY);
    if (where === 'response') store.onAcquire = (_claim, forward) => after(clock, 400, forward);
    const work = jest.fn();
    const waiting = outcomeOf(locks.withLock(KEY, { ...TTL, waitMs: Infinity }, work));
    await clock.advance(50);
    const closing = locks.close();
    await clock.advance(400);
    expect(await waiting).toMatchObject({ code: 'SHUTTING_DOWN' });
    pause.open();
    await Promise.all([held, clock.advance(1_000), closing]);
    expect(work).not.toHaveBeenCalled();
    expect(await store.taken(KEY)).toBe(where === 'busy'); // by the other owner
    expect(clock.armed).toBe(0);
    expect(locks.busy).toBe(false);
    expect(store.closed).toBe(1);
  });

  it('lets running work finish, with renewals and with calls that are passed its lease, and closes the store only then', async () => {
    const { clock, store, locks } = lockBench();
    const pause = gate();
    const running = locks.withLock(KEY, TTL, async (lease) => {
      await pause.passed;
      return locks.withLock(KEY, { lease }, () => 'finished');
    });
    await settled();
    const closing = locks.close(10_000);
    await clock.advance(5_000);
    expect(store.renewals).toHaveLength(5);
    expect(store.closed).toBe(0);
    pause.open();
    expect(await running).toBe('finished');
    await closing;
    expect(store.closed).toBe(1);
    expect(await store.taken(KEY)).toBe(false);
    expect(clock.armed).toBe(0);
  });

  it('ends the leases that are held after the grace period, and releases them', async () => {
    const { clock, store, locks, events } = lockBench();
    const pause = gate();
    const body = outcomeOf(locks.withLock('body', TTL, () => pause.passed.then(() => 'late')));
    const handle = await locks.acquire('handle', TTL);
    const closing = locks.close(2_000);
    await clock.advance(1_999);
    handle.assertHeld();
    await clock.advance(1);
    await closing;
    expect(handle.state).toEqual({ kind: 'lease-lost', reason: 'session-ended' });
    expect([await store.taken('body'), await store.taken('handle')]).toEqual([false, false]);
    expect(store.closed).toBe(1);
    expect(clock.armed).toBe(0);
    expect(events.filter(({ type }) => type === 'lease-lost')).toHaveLength(2);
    pause.open();
    expect(await body).toMatchObject({ code: 'LEASE_LOST', reason: 'session-ended', value: 'late' });
    expect(locks.busy).toBe(false);
  });

  it('lets running work wait for the locks that it needs, until the grace period ends', async () => {
    const { clock, store, locks } = lockBench();
    await store.giveToAnother('other');
    const work = jest.fn();
    const running = outcomeOf(
      locks.withLock(KEY, TTL, () => locks.withLock('other', { ...TTL, waitMs: Infinity }, work)),
    );
    await settled();
    const closing = locks.close(2_000);
    await clock.advance(1_999);
    expect(store.closed).toBe(0);
    await clock.advance(1);
    await closing;
    expect(await running).toMatchObject({ code: 'LEASE_LOST', cause: { code: 'SHUTTING_DOWN' } });
    expect(work).not.toHaveBeenCalled();
    expect(clock.armed).toBe(0);
    expect(locks.busy).toBe(false);
  });

  it('keeps the rest of minHoldMs', async () => {
    const { clock, store, locks } = lockBench();
    await locks.acquire('tick', { ttlMs: 3_000, minHoldMs: 3_000 });
    const closing = locks.close(0);
    await clock.advance(0);
    await closing;
    expect(store.releases[0]).toMatchObject({ keepForMs: 3_000 });
    expect(await store.taken('tick')).toBe(true);
  });

  it('releases a lock that was granted during the shutdown, before it closes the store', async () => {
    const { clock, store, locks } = lockBench();
    const log: string[] = [];
    store.onAcquire = (_, forward) => after(clock, 100, forward);
    store.onRelease = (_, forward) => after(clock, 100, forward).finally(() => log.push('released'));
    store.onClose = async () => void log.push('closed');
    const call = outcomeOf(locks.acquire(KEY, TTL));
    await clock.advance(50);
    const closing = locks.close();
    await clock.advance(500);
    expect(await call).toMatchObject({ code: 'SHUTTING_DOWN' });
    await closing;
    expect(log.at(-1)).toBe('closed');
    expect(log).toContain('released');
    expect(await store.taken(KEY)).toBe(false);
  });

  it('releases a lock that the store has granted, although the response never arrived', async () => {
    const { clock, store, locks } = lockBench();
    store.onAcquire = async (_, forward) => {
      await forward();
      return noResponse();
    };
    const call = outcomeOf(locks.acquire(KEY));
    await Promise.all([locks.close(0), clock.advance(1_000)]);
    expect(await store.taken(KEY)).toBe(false);
    await clock.advance(1_000);
    expect(await call).toMatchObject({ code: 'SHUTTING_DOWN' });
  });

  it('is harmless twice, also concurrently', async () => {
    const { store, locks } = lockBench();
    await Promise.all([locks.close(), locks.close()]);
    await locks.close();
    expect(store.closed).toBe(1);
  });

  it('ends although every command of the store hangs', async () => {
    const { clock, store, locks } = lockBench();
    await locks.acquire(KEY, TTL);
    store.onRelease = store.onRenew = store.onAcquire = store.onClose = noResponse;
    const waiting = outcomeOf(locks.acquire('other', TTL));
    let closed = false;
    const closing = locks.close(2_000).then(() => (closed = true));
    await clock.advance(15_000);
    expect(closed).toBe(true);
    await closing;
    expect(await waiting).toMatchObject({ code: 'SHUTTING_DOWN' });
    expect(clock.armed).toBe(0);
  });

  it('closes every store although one of them rejects and one throws', async () => {
    const clock = new ManualClock();
    const stores = {
      default: new ScriptedStore(clock),
      b: new ScriptedStore(clock),
      c: new ScriptedStore(clock),
    };
    stores.default.onClose = () => {
      throw new Error('broken');
    };
    stores.b.onClose = connectionRefused;
    const locks = new LockService({ stores, clock });
    await locks.close();
    expect(Object.values(stores).map(({ closed }) => closed)).toEqual([1, 1, 1]);
    expect(clock.armed).toBe(0);
  });

  it('stops retrying the releases that the store did not confirm', async () => {
    const { clock, store, locks } = lockBench();
    store.onRelease = connectionRefused;
    await outcomeOf((await locks.acquire(KEY, { ttlMs: 60_000 })).release());
    const closing = locks.close();
    await clock.advance(2_000);
    await closing;
    const sent = store.releases.length;
    await clock.advance(60_000);
    expect(store.releases).toHaveLength(sent);
    expect(clock.armed).toBe(0);
  });

  it.each([-1, NaN, Infinity, '10s'])('rejects %p as the grace period, asynchronously', async (graceMs) => {
    const { locks } = lockBench();
    await expect(locks.close(graceMs as number)).rejects.toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    await locks.close();
  });
});

describe('a shutdown', () => {
  it('neither sends nor releases an attempt that is still queued', async () => {
    const clock = new ManualClock();
    const store = Object.assign(new ScriptedStore(clock), { triesAtOnce: 1 });
    store.onAcquire = (_, forward) => after(clock, 100, forward);
    const locks = new LockService({ stores: { default: store }, clock });
    const calls = ['sent', 'queued'].map((key) => outcomeOf(locks.acquire(key)));
    await settled();
    await Promise.all([locks.close(0), clock.advance(2_000)]);
    expect(await Promise.all(calls)).toMatchObject(Array(2).fill({ code: 'SHUTTING_DOWN' }));
    expect(new Set([...store.acquires, ...store.releases].map(({ key }) => key))).toEqual(new Set(['sent']));
  });

  it('delays the rejection of acquire() where a queue consumer would fail its whole backlog', async () => {
    const { locks } = lockBench();
    locks.runtime.lifecycle.delaysRejections = true;
    const holder = await locks.acquire(KEY);
    const closed = locks.close();
    const aborter = new AbortController();
    const call = outcomeOf(locks.acquire('invoice:2', { signal: aborter.signal }));
    await settled();
    aborter.abort('still waiting');
    expect(await call).toBe('still waiting');
    await Promise.all([holder.release(), closed]);
  });
});
