import { LockService, memoryStore, type LockOptions, type LockTimeoutError } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { eventually } from '../support/eventually.js';
import { Opened } from '../support/opened.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { lockStoreAt } from '../support/store-places.js';
import { lockServers, sessionLocks } from '../support/stores.js';
import { leaveToMatrix } from '../support/suites.js';

const KEY = 'alert:7';
const MINUTE = { minHoldMs: 60_000 };
const opened = new Opened();

function rejection(locks: LockService, options: LockOptions): Promise<LockTimeoutError> {
  return locks.acquire(KEY, { ...options, waitMs: 0 }).catch((error: unknown) => error) as never;
}

describe('a cooldown', () => {
  function twoReplicas() {
    const clock = new ManualClock();
    const store = memoryStore({ clock });
    const [one, other] = [0, 1].map(() => new LockService({ stores: { default: store }, clock })) as [
      LockService,
      LockService,
    ];
    const delaysFor = async (options: LockOptions) => {
      const errors = Promise.all([rejection(one, options), rejection(other, options)]);
      await clock.advance(0);
      return (await errors).map(({ retryAfterMs }) => retryAfterMs);
    };
    return { clock, store, one, delaysFor };
  }

  it.each([
    [{}, 60_000, 60_000],
    [{}, 1_000, 15_000],
    [{ ttlMs: 5_000 }, 60_000, 60_000],
    [{ ttlMs: 90_000 }, 60_000, 90_000],
  ])('with the defaults %j and minHoldMs %d has a ttl of %d', async (defaults, minHoldMs, ttlMs) => {
    const { clock, store } = twoReplicas();
    const locks = new LockService({ stores: { default: store }, clock, defaults });
    await locks.acquire(KEY, { minHoldMs });
    expect(await locks.show(KEY)).toMatchObject({ remainingMs: ttlMs });
  });

  it('is rejected by its own name if the store has no such ttl', () => {
    const locks = opened.service(Object.assign(memoryStore(), { maxTtlMs: 30_000 }));
    expect(() => locks.checkOptions(MINUTE)).toThrow(/minHoldMs.*30.?000/);
  });

  it.each([60_000, 600_000])(
    'with a ttl of %d reports the delay after which a call succeeds',
    async (ttlMs) => {
      const { clock, one, delaysFor } = twoReplicas();
      const options = { ...MINUTE, ttlMs };
      const lease = await one.acquire(KEY, options);
      await clock.advance(2_000);
      expect(await delaysFor(options)).toEqual([58_000, 58_000]);
      await lease.release();
      await clock.advance(3_000);
      expect(await delaysFor(options)).toEqual([55_000, 55_000]);
      expect(await delaysFor({})).toEqual([55_000, 55_000]);
      expect((await rejection(one, options)).message).toMatch(/A cooldown \(minHoldMs\) ends in 55/);
      await clock.advance(55_000);
      expect(await one.tryAcquire(KEY, options)).not.toBeNull();
    },
  );

  it('reports the usual second once the work has outlasted it', async () => {
    const { clock, one, delaysFor } = twoReplicas();
    await one.acquire(KEY, MINUTE);
    await clock.advance(61_000);
    expect(await delaysFor(MINUTE)).toEqual([1_000, 1_000]);
  });

  it('reports the lease of a dead holder, if that ends later', async () => {
    const { clock, store, delaysFor } = twoReplicas();
    await store.tryAcquire({ key: KEY, ownerId: 'dead', ttlMs: 80_000 }, 1_000);
    await clock.advance(55_000);
    expect(await delaysFor({ ...MINUTE, ttlMs: 80_000 })).toEqual([25_000, 25_000]);
  });

  it('reports the first permit to become free', async () => {
    const { clock, one, delaysFor } = twoReplicas();
    const options = { ...MINUTE, permits: 2 };
    await one.withLock(KEY, options, () => clock.advance(5_000));
    await one.acquire(KEY, options);
    expect(await delaysFor(options)).toEqual([55_000, 55_000]);
  });

  it('reports the rest of the lease if the holder cannot be read', async () => {
    const { clock, store, one, delaysFor } = twoReplicas();
    store.look = () => Promise.reject(new Error('the connection was reset'));
    await one.withLock(KEY, MINUTE, () => clock.advance(5_000));
    expect(await delaysFor(MINUTE)).toEqual([55_000, 55_000]);
  });
});

async function expectTenHours(place: string): Promise<void> {
  const options = { minHoldMs: 36_000_000, waitMs: Infinity };
  const [one, other] = [opened.service(lockStoreAt({ place })), opened.service(lockStoreAt({ place }))];
  await Promise.all([one.open(), other.open()]);
  const expectDelay = async () => {
    // On a busy machine, the attempt or the lookup of the holder may time out.
    const { retryAfterMs } = await eventually(async () => {
      const error = await rejection(other, options);
      expect(error.holder).toBeTruthy();
      return error;
    });
    expect(Number(retryAfterMs) / 3_600_000).toBeCloseTo(10, 1);
  };
  await one.withLock(KEY, options, expectDelay);
  await expectDelay();
}

for (const { kind, start, place } of [...lockServers, ...sessionLocks]) {
  if (['etcd', 'zookeeper', 'consul'].includes(kind)) continue;
  describeWithServers([kind], `a cooldown, on ${kind} as ${place(0).split(':')[0]}`, () => {
    leaveToMatrix();
    it('reports its remaining time during and after the work', async () => {
      await expectTenHours(place(opened.server(await start()).port));
    });
  });
}

describeWithServers(['redis'], 'a cooldown, on Redlock', () => {
  leaveToMatrix();
  it('reports its remaining time during and after the work', async () => {
    const urls = await Promise.all([0, 1, 2].map(async () => opened.server(await startRedis()).url));
    await expectTenHours(`redlock:${urls.join()}`);
  });
});
