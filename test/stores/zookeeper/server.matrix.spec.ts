import { setTimeout as pause } from 'node:timers/promises';

import type { LockService, LockStore } from 'nestjs-distributed-lock';
import type { LockClaim } from 'nestjs-distributed-lock/store';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { zookeeperStore, type ZooKeeperStoreOptions } from 'nestjs-distributed-lock/zookeeper';

import { eventually } from '../../support/eventually.js';
import { freePort } from '../../support/servers/free-port.js';
import {
  describeWithServers,
  startProxy,
  startZooKeeper,
  type TestServer,
} from '../../support/servers/index.js';
import { expectWokenAtEveryRelease } from '../../support/expect-woken.js';
import { Opened } from '../../support/opened.js';
import { expectWokenAfterRestart } from '../../support/server-trouble.js';
import { ZooKeeperAdmin } from './admin.js';
import { clockWithoutPolling } from '../../support/clocks.js';

const TIMEOUT_MS = 30_000;
/** Longer than a test may take. */
const LONG_MS = 100_000;
const claim: LockClaim = { key: 'invoice:1', ownerId: 'a', ttlMs: LONG_MS };
const PATH = '/locks/invoice%3A1';

describeWithServers(['zookeeper'], 'the ZooKeeper store on its server', () => {
  let server: TestServer;
  let admin: ZooKeeperAdmin;
  let store: LockStore;
  const opened = new Opened();

  beforeAll(async () => {
    server = await startZooKeeper();
    admin = new ZooKeeperAdmin(server);
    await storeAt().open?.();
  });
  beforeEach(async () => {
    for (const name of await admin.children('/locks'))
      await admin.remove(`/locks/${name}`).catch(() => undefined);
    store = storeAt();
  });
  afterAll(() => server.stop());

  it.each([1_000, 15_000])(
    'wakes a waiter when the key becomes free, without polling: ttl %d, held',
    async (ttlMs) => {
      await store.tryAcquire({ ...claim, ttlMs }, TIMEOUT_MS);
      const { service, attempts } = serviceAt({}, ttlMs > 1_000 ? clockWithoutPolling : undefined);
      const waiting = service.acquire(claim.key, { waitMs: 60_000 });
      if (ttlMs > 1_000) {
        await pause(1_500);
        await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS);
      }
      await (await waiting).release();
      expect(attempts.at(-1)).toBeLessThanOrEqual(6);
    },
  );

  it('counts an extended lease by its first TTL, to which a restart would return', async () => {
    const clock = new ManualClock();
    const lease = await serviceAt({}, clock).service.acquire('extended', { ttlMs: LONG_MS / 2 });
    await lease.extend(LONG_MS);
    expect(lease.remainingMs).toBeLessThanOrEqual(LONG_MS / 2);
    await lease.extend(LONG_MS / 4);
    expect(lease.remainingMs).toBeLessThanOrEqual(LONG_MS / 4);
    await lease.release();
  });

  it('opens although the session that finds the shortest timeout expires before it is closed', async () => {
    /** A connect request has the session timeout after its length, protocol version and last zxid. */
    const asksForShortest = (request: Buffer) => request.length >= 20 && request.readInt32BE(16) === 1;
    let probes = 0;
    const proxy = await startProxy(server.port, (request) => {
      const isFirstProbe = asksForShortest(request) && (probes += 1) === 1;
      proxy.delayReplies(isFirstProbe ? 1_500 : 0);
    });
    opened.server(proxy);
    const slow = storeAt({ hosts: `127.0.0.1:${proxy.port}` });
    await slow.open?.();
    expect(slow.minTtlMs).toBe(500);
    expect(probes).toBeGreaterThan(0);
  });

  it('wakes at every release, whoever took the key in between', async () => {
    await expectWokenAtEveryRelease(store, storeAt(), claim);
  });

  it('receives release notifications again after a server restart', async () => {
    await store.tryAcquire(claim, TIMEOUT_MS);
    const listening = storeOf({});
    await expectWokenAfterRestart(server, claim.key, {
      listening,
      waiting: opened.service(listening, clockWithoutPolling),
      release: () => eventually(() => store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS)),
    });
  });

  it('does not treat the node of an ended session as its own after a reconnect', async () => {
    const proxy = opened.server(await startProxy(server.port));
    const cut = storeAt({ hosts: `127.0.0.1:${proxy.port}` });
    const old = { ...claim, ttlMs: 1_000 };
    const first = await cut.tryAcquire(old, TIMEOUT_MS);
    proxy.cut();
    const { service } = serviceAt();
    const next = await service.acquire(claim.key, { waitMs: 60_000 });
    await proxy.heal();
    expect(await eventually(() => cut.renew([old], TIMEOUT_MS))).toEqual(['lost']);
    expect(await cut.tryAcquire({ ...claim, ownerId: 'b' }, TIMEOUT_MS)).toMatchObject({ kind: 'busy' });
    expect(await cut.release({ ...old, keepForMs: 0 }, TIMEOUT_MS)).toBe('not-owner');
    next.assertHeld();
    expect(first.kind === 'granted' && next.token).toBeGreaterThan((first as { token: number }).token);
    expect(await next.release()).toBe('released');
  });

  it('releases a lock whose release was cut off, as soon as the connection is back', async () => {
    const proxy = opened.server(await startProxy(server.port));
    const { service } = serviceAt({ hosts: `127.0.0.1:${proxy.port}` });
    const lease = await service.acquire(claim.key, { ttlMs: LONG_MS });
    proxy.cut();
    await expect(lease.release()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'committed' });
    expect(await admin.has(PATH)).toBe(true);
    await proxy.heal();
    await (await serviceAt().service.acquire(claim.key, { waitMs: 60_000 })).release();
    await (await service.acquire(claim.key, { waitMs: 60_000 })).release();
  });

  it('retries on an unresponsive connection in the same call: held locks are renewed, and ended ones are lost', async () => {
    const proxy = opened.server(await startProxy(server.port));
    const proxied = storeAt({ hosts: `127.0.0.1:${proxy.port}` });
    await proxied.tryAcquire(claim, TIMEOUT_MS);
    proxy.dropReplies(1);
    expect(await proxied.renew([claim], TIMEOUT_MS)).toEqual(['renewed']);
    await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS);
    proxy.dropReplies(1);
    expect(await proxied.renew([claim], TIMEOUT_MS)).toEqual(['lost']);
    await proxied.tryAcquire(claim, TIMEOUT_MS);
    proxy.dropReplies(1);
    expect(await proxied.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS)).toBe('released');
    expect(await admin.has(PATH)).toBe(false);
  });

  it('completes a renewal that races a release on another connection, in each of 50 rounds', async () => {
    const other = storeAt();
    for (let round = 0; round < 50; round += 1) {
      const owner = { ...claim, ownerId: `${round}` };
      await store.tryAcquire(owner, TIMEOUT_MS);
      const crossing = other.renew([owner], TIMEOUT_MS);
      const released = await store.release({ ...owner, keepForMs: 0 }, TIMEOUT_MS);
      expect([await crossing, released]).toEqual([[expect.stringMatching(/^(renewed|lost)$/)], 'released']);
    }
  });

  it('survives a lost response to any of its commands, and leaves no node behind', async () => {
    await Promise.all(Array.from({ length: 14 }, (_, place) => useWithout(place)));
    expect(await admin.children('/locks')).toEqual([]);
  });

  it('needs no connection for each lock: 60 locks are held, renewed and released over three', async () => {
    const few = storeAt({ maxConnections: 3 });
    const claims = Array.from({ length: 60 }, (_, i): LockClaim => ({ ...claim, key: `many:${i}` }));
    const taken = await Promise.all(claims.map((each) => few.tryAcquire(each, TIMEOUT_MS)));
    expect(taken.every(({ kind }) => kind === 'granted')).toBe(true);
    expect(await connections()).toBeLessThanOrEqual(3 + 1 + 2); // the reader's, and those of this check
    expect(new Set(await few.renew(claims, TIMEOUT_MS))).toEqual(new Set(['renewed']));
    const given = claims.map((each) => few.release({ ...each, keepForMs: 0 }, TIMEOUT_MS));
    expect(new Set(await Promise.all(given))).toEqual(new Set(['released']));
    expect(await admin.children('/locks')).toEqual([]);
  });

  it.each(['x', '{"ownerId":"b"}', JSON.stringify({ ownerId: 'b', password: '' })])(
    'names its node when it finds one that never ends, %s, and never calls that busy',
    async (data) => {
      await admin.create(PATH, data);
      await expect(store.tryAcquire(claim, TIMEOUT_MS)).rejects.toThrow(
        /"\/locks\/invoice%3A1" is not usable/,
      );
    },
  );

  it('recreates its root if it was deleted', async () => {
    const deep = storeAt({ root: '/apps/billing/locks' });
    expect(await deep.tryAcquire(claim, TIMEOUT_MS)).toMatchObject({ kind: 'granted' });
    expect(await admin.has('/apps/billing/locks/invoice%3A1')).toBe(true);
  });

  describe('at boot', () => {
    it('names the address of an unreachable server', async () => {
      const nowhere = storeAt({ hosts: `127.0.0.1:${await freePort()}` });
      await expect(nowhere.open?.()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    });

    it("detects the server's session limits, and rejects other TTLs", async () => {
      const { service } = serviceAt();
      await service.open();
      for (const ttlMs of [499, 120_001]) {
        await expect(service.acquire('k', { ttlMs })).rejects.toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
      }
      await (await service.acquire('k', { ttlMs: 500 })).release();
    });
  });

  it('makes locks that belong to its user alone when it has one', async () => {
    const auth = { scheme: 'digest', credentials: 'locks:secret' };
    const mine = storeAt({ auth });
    await mine.open?.();
    await mine.tryAcquire(claim, TIMEOUT_MS);
    await expect(store.tryAcquire({ ...claim, ownerId: 'b' }, TIMEOUT_MS)).rejects.toThrow(/error -102/);
    expect(await mine.renew([claim], TIMEOUT_MS)).toEqual(['renewed']);
    expect(await mine.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS)).toBe('released');
  });

  /** Acquires, renews and releases while one response is lost. Other owners are excluded until the release. */
  async function useWithout(place: number): Promise<void> {
    const proxy = opened.server(await startProxy(server.port));
    proxy.dropReplies(1, place);
    const key = `lost:${place}`;
    const { service } = serviceAt({ hosts: `127.0.0.1:${proxy.port}` });
    const lease = await service.acquire(key, { ttlMs: LONG_MS, waitMs: 60_000 });
    for (const ttlMs of [LONG_MS, 1.2 * LONG_MS, 1.2 * LONG_MS]) await eventually(() => lease.extend(ttlMs));
    expect((await store.tryAcquire({ ...claim, key }, TIMEOUT_MS)).kind).toBe('busy');
    lease.assertHeld();
    const outcome = await lease.release().then(
      () => 'committed',
      (error: { outcome?: string }) => error.outcome,
    );
    expect(outcome).toBe('committed');
    const next = await serviceAt().service.acquire(key, { waitMs: 60_000 });
    expect(next.token).toBeGreaterThan(lease.token);
    await next.release();
  }

  function storeOf(options: Partial<ZooKeeperStoreOptions>): LockStore {
    return zookeeperStore({ hosts: `${server.host}:${server.port}`, ...options });
  }

  function storeAt(options: Partial<ZooKeeperStoreOptions> = {}): LockStore {
    return opened.store(storeOf(options));
  }

  function serviceAt(
    options: Partial<ZooKeeperStoreOptions> = {},
    clock?: typeof clockWithoutPolling,
  ): {
    service: LockService;
    attempts: number[];
  } {
    const service = opened.service(storeOf(options), clock);
    const attempts: number[] = [];
    service.events.subscribe((event) => event.type === 'acquired' && attempts.push(event.attempts));
    return { service, attempts };
  }

  async function connections(): Promise<number> {
    return Number(/^Connections: (\d+)$/m.exec(await admin.word('srvr'))?.[1]);
  }
});
