import { setTimeout as pause } from 'node:timers/promises';

import { eventually } from '../../support/eventually.js';
import { describeWithServers } from '../../support/servers/index.js';
import { claim, ConsulPlace, TIMEOUT_MS, verbOf } from './place.js';
import { clockWithoutPolling } from '../../support/clocks.js';

const LOCK_DELAY_MS = 2_500;

describeWithServers(['consul'], 'who waits for a lock in Consul', () => {
  let place: ConsulPlace;
  beforeAll(async () => void (place = await ConsulPlace.open()));
  beforeEach(() => place.empty());
  afterEach(() => place.tidy());
  afterAll(() => place.close());

  it.each([
    ['released', 15_000, clockWithoutPolling],
    ['left to end with their sessions', 1_000, undefined],
  ])(
    'wakes all who wait for locks that are %s, at once and without a crowd of tries',
    async (how, ttlMs, clock) => {
      const claims = Array.from({ length: 8 }, (_, i) => ({ ...claim, key: `invoice:${i}`, ttlMs }));
      const holder = place.storeAt({ lockDelayMs: 0 });
      for (const each of claims) await holder.tryAcquire(each, TIMEOUT_MS);
      await place.withService({ clock }, async (service, acquired) => {
        const waiting = claims.map(({ key }) => service.acquire(key, { waitMs: 60_000 }));
        if (how === 'released') {
          await pause(1_500);
          for (const each of claims) await place.release(holder, each);
        }
        for (const lease of await Promise.all(waiting)) await lease.release();
        expect(Math.max(...acquired.map(({ attempts }) => attempts))).toBeLessThanOrEqual(6);
      });
    },
  );

  it('wakes at every release, whoever took the key in between, and not when it stays taken', async () => {
    let woken = 0;
    const watch = place.store.watch?.(claim.key, () => (woken += 1));
    const other = place.storeAt();
    for (let i = 0; i < 5; i += 1) {
      const owner = { ...claim, ownerId: `${i}` };
      await other.tryAcquire(owner, TIMEOUT_MS);
      await eventually(() => expect(watch?.hears).toBe(true));
      await pause(150);
      const before = woken;
      await other.renew([{ ...owner, ttlMs: 50_000 }], TIMEOUT_MS); // moves it to another session
      await pause(150);
      expect(woken).toBe(before);
      await place.release(other, owner);
      await eventually(() => expect(woken).toBeGreaterThan(before));
    }
    watch?.stop();
    const before = woken;
    await other.tryAcquire(claim, TIMEOUT_MS);
    await place.release(other);
    await pause(200);
    expect(woken).toBe(before);
  });

  it('wakes some waiters and lets the others poll if more keys have waiters than there are connections', async () => {
    const keys = Array.from({ length: 8 }, (_, i) => `many:${i}`);
    for (const key of keys) await place.store.tryAcquire({ ...claim, key }, TIMEOUT_MS);
    await place.withService({ maxConnections: 6 }, async (service) => {
      const waiting = keys.map((key) => service.acquire(key, { waitMs: 60_000 }));
      await pause(500);
      for (const key of keys) await place.store.release({ ...claim, key, keepForMs: 0 }, TIMEOUT_MS);
      const leases = await Promise.all(waiting);
      expect(await Promise.all(leases.map((lease) => lease.release()))).toEqual(keys.map(() => 'released'));
    });
  });

  it('starts after the deadline of a holder whose session has ended early, as when its agent leaves', async () => {
    const [key, ttlMs] = ['ended early', 2_000];
    const sentAtMs = performance.now();
    await place.storeAt().tryAcquire({ ...claim, key, ttlMs }, TIMEOUT_MS);
    for (const { ID } of await place.sessions()) await place.server.send('PUT', `session/destroy/${ID}`);
    await place.withService({}, async (service) => {
      const lease = await service.acquire(key, { waitMs: 60_000 });
      expect(performance.now() - sentAtMs).toBeGreaterThanOrEqual(ttlMs);
      await lease.release();
    });
  });

  it.each([
    [{}, 90_000, 60_000],
    [{ lockDelayMs: 0 }, 15_000, 0],
  ])('with %j and a TTL of %i, is delayed by %i ms', async (options, ttlMs, delayMs) => {
    await place.storeAt(options).tryAcquire({ ...claim, ttlMs }, TIMEOUT_MS);
    expect(await place.sessions()).toMatchObject([{ LockDelay: delayMs * 1e6 }]);
  });

  it('blocks keys for their lock-delay after their session has ended, but not after a release', async () => {
    const proxy = await place.proxied();
    const delayed = place.storeAt({ lockDelayMs: LOCK_DELAY_MS });
    const claims = Array.from({ length: 8 }, (_, i) => ({ ...claim, key: `invoice:${i}` }));
    for (const each of claims) {
      await delayed.tryAcquire(each, TIMEOUT_MS);
      expect(await place.release(delayed, each)).toBe('released');
      expect((await delayed.tryAcquire(each, TIMEOUT_MS)).kind).toBe('granted');
    }
    const endingAtMs = performance.now();
    for (const { ID } of await place.sessions()) await place.server.send('PUT', `session/destroy/${ID}`);
    const stopWriting = place.keepWriting('other'); // which wakes all waiters of a missing key
    await place.withService({ url: proxy.url }, async (service) => {
      const acquiring = claims.map(({ key }) => service.acquire(key, { waitMs: 60_000 }));
      const first = Promise.race(acquiring).then(() => performance.now());
      for (const lease of await Promise.all(acquiring)) await lease.release();
      expect((await first) - endingAtMs).toBeGreaterThanOrEqual(LOCK_DELAY_MS - 50);
    });
    await stopWriting();
    const tries = proxy.commands.filter((path) => verbOf(path) === 'session/create');
    expect(tries.length).toBeLessThanOrEqual(claims.length * 7);
  });
});
