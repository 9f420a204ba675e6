import { setTimeout as pause } from 'node:timers/promises';

import { LockService, systemClock, type LockStore } from 'nestjs-distributed-lock';
import type { LockClaim } from 'nestjs-distributed-lock/store';
import { etcdStore } from 'nestjs-distributed-lock/etcd';

import { eventually } from '../../support/eventually.js';
import {
  describeWithServers,
  startCommandProxy,
  startEtcd,
  type CommandProxy,
  type EtcdServer,
} from '../../support/servers/index.js';
import { expectWokenAtEveryRelease } from '../../support/expect-woken.js';
import { Opened } from '../../support/opened.js';
import { expectWokenAfterRestart } from '../../support/server-trouble.js';
import { clockWithoutPolling } from '../../support/clocks.js';

const TIMEOUT_MS = 30_000;
/** Longer than a test may take. */
const LONG_MS = 200_000;
const claim: LockClaim = { key: 'invoice:1', ownerId: 'a', ttlMs: LONG_MS };

describeWithServers(['etcd'], 'the etcd store on its server', () => {
  let server: EtcdServer;
  let store: LockStore;
  const opened = new Opened();

  beforeAll(async () => {
    server = await startEtcd();
    store = etcdStore({ hosts: server.url });
  });
  beforeEach(async () => {
    await server.send('kv/deleterange', { key: 'AA==', range_end: 'AA==' });
    for (const ID of await leases()) await server.send('lease/revoke', { ID });
  });
  afterAll(async () => {
    await store.close();
    await server.stop();
  });

  it('sends three commands to acquire a lock, two to renew a hundred, two to release one, two to find one busy', async () => {
    const proxy = await proxied();
    const counted = storeAt(proxy.url);
    const held = Array.from({ length: 100 }, (_, i): LockClaim => ({ ...claim, key: `invoice:${i}` }));
    for (const each of held.slice(1)) await store.tryAcquire(each, TIMEOUT_MS);
    await counted.tryAcquire(held[0] as LockClaim, TIMEOUT_MS);
    expect(new Set(await counted.renew(held, TIMEOUT_MS))).toEqual(new Set(['renewed']));
    await counted.tryAcquire({ ...claim, key: 'invoice:7', ownerId: 'b' }, TIMEOUT_MS);
    await counted.release({ ...claim, key: 'invoice:0', keepForMs: 0 }, TIMEOUT_MS);
    const commands = proxy.commands.map((path) => path.replace('/v3/', ''));
    // The gateway may omit leases of a batch, whose renewals are then resent.
    const once = commands.filter(
      (command, i) => command !== 'lease/keepalive' || commands[i - 1] !== command,
    );
    expect(once).toEqual([
      ...['kv/txn', 'lease/grant', 'kv/txn'],
      ...['lease/keepalive', 'kv/txn'],
      ...['kv/txn', 'lease/timetolive'],
      ...['kv/txn', 'lease/revoke'],
    ]);
  });

  it.each([1_000, 15_000])(
    'wakes a waiter when the key becomes free, without polling: ttl %d, held',
    async (ttlMs) => {
      const holder = await store.tryAcquire({ ...claim, ttlMs }, TIMEOUT_MS);
      expect(holder.kind).toBe('granted');
      await withService(
        { clock: ttlMs > 1_000 ? clockWithoutPolling : systemClock },
        async (service, acquired) => {
          const waiting = service.acquire(claim.key, { waitMs: 60_000 });
          if (ttlMs > 1_000) {
            await pause(1_500);
            await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS);
          }
          await (await waiting).release();
          expect(acquired.at(-1)?.attempts).toBeLessThanOrEqual(6);
        },
      );
    },
  );

  it('wakes at every release, whoever took the key in between', async () => {
    await expectWokenAtEveryRelease(store, storeAt(server.url), claim);
  });

  it('receives release notifications again after a server restart', async () => {
    await store.tryAcquire(claim, TIMEOUT_MS);
    const listening = etcdStore({ hosts: server.url });
    await expectWokenAfterRestart(server, claim.key, {
      listening,
      waiting: opened.service(listening, clockWithoutPolling),
      release: () => eventually(() => store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS)),
    });
  });

  it('does not take a lock with a lease that has ended before the key was made', async () => {
    const proxy = await proxied();
    const slow = storeAt(proxy.url);
    const letGo = proxy.hold(2); // the transaction that makes the key
    const taken = slow.tryAcquire({ ...claim, ttlMs: 1_000 }, TIMEOUT_MS);
    const rejected = expect(taken).rejects.toThrow(/requested lease not found/);
    while (proxy.commands.length < 3) await pause(5);
    await eventually(async () => expect(await leases()).toEqual([]));
    letGo();
    await rejected;
    expect(await keys()).toBe(0);
  });

  it('does not take a lock that was released while its acquire was in flight', async () => {
    const proxy = await proxied();
    const slow = storeAt(proxy.url);
    const letGo = proxy.hold(2);
    const taken = slow.tryAcquire(claim, TIMEOUT_MS).catch((error: unknown) => error);
    while (proxy.commands.length < 3) await pause(5);
    expect(await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS)).toBe('not-owner');
    letGo();
    expect(String(await taken)).toMatch(/requested lease not found/);
    expect(await keys()).toBe(0);
  });

  it('leaves no lease after release, throw, timeout and rejection', async () => {
    await withService({}, async (service) => {
      await (await service.acquire('a')).release();
      await expect(service.withLock('b', {}, () => Promise.reject(new Error('no')))).rejects.toThrow('no');
      await store.tryAcquire(claim, TIMEOUT_MS);
      expect(await service.tryAcquire(claim.key)).toBeNull();
      await expect(service.acquire(claim.key, { waitMs: 300 })).rejects.toMatchObject({
        code: 'LOCK_TIMEOUT',
      });
      const contenders = Array.from({ length: 10 }, (_, i) =>
        store.tryAcquire({ ...claim, key: 'c', ownerId: `${i}` }, TIMEOUT_MS),
      );
      await Promise.all(contenders);
    });
    await eventually(async () => expect(await leases()).toHaveLength(2)); // of the two locks that are held
  });

  it('survives a lost response to any of its commands, and leaves no key behind', async () => {
    const { length } = await useWithout(undefined);
    expect(length).toBeGreaterThanOrEqual(12);
    for (let place = 0; place < length; place += 1) await useWithout(place);
    expect(await keys()).toBe(0);
  });

  it('names its key when it finds a value that never expires, and never calls that busy', async () => {
    await server.send('kv/put', { key: base64('lock/invoice:1'), value: base64('x') });
    await expect(store.tryAcquire(claim, TIMEOUT_MS)).rejects.toThrow(/"lock\/invoice:1" is not usable/);
  });

  it('rejects offsets that would leave the safe integers', async () => {
    const high = storeAt(server.url, Number.MAX_SAFE_INTEGER);
    await expect(high.tryAcquire(claim, TIMEOUT_MS)).rejects.toThrow(/Lower tokenOffset/);
  });

  /** Acquires, renews and releases while one response is lost. Other owners are excluded until the release. */
  async function useWithout(lost: number | undefined): Promise<readonly string[]> {
    const proxy = await proxied();
    if (lost !== undefined) proxy.dropResponse(lost);
    const key = `lost:${lost}`;
    const tokens: number[] = [];
    await withService({ hosts: proxy.url, open: false }, async (service) => {
      const lease = await service.acquire(key, { ttlMs: LONG_MS, waitMs: 60_000 });
      tokens.push(lease.token);
      for (const ttlMs of [LONG_MS, 1.5 * LONG_MS]) await eventually(() => lease.extend(ttlMs));
      expect((await store.tryAcquire({ ...claim, key }, TIMEOUT_MS)).kind).toBe('busy');
      lease.assertHeld();
      const outcome = await lease.release().then(
        () => 'committed',
        (error: { outcome?: string }) => error.outcome,
      );
      expect(outcome).toBe('committed');
    });
    const response = await store.tryAcquire({ ...claim, key }, TIMEOUT_MS);
    if (response.kind === 'granted') tokens.push(response.token);
    await store.release({ ...claim, key, keepForMs: 0 }, TIMEOUT_MS);
    expect(tokens).toHaveLength(2);
    expect(tokens[1]).toBeGreaterThan(tokens[0] as number);
    return proxy.commands;
  }

  async function proxied(): Promise<CommandProxy> {
    return opened.server(await startCommandProxy(server.url));
  }

  function storeAt(hosts: string, tokenOffset = 0): LockStore {
    return opened.store(etcdStore({ hosts, tokenOffset }));
  }

  /** A service on a store of its own, which is closed with it. */
  async function withService(
    { hosts = server.url, open = true, clock = systemClock },
    work: (service: LockService, acquired: { attempts: number }[]) => Promise<void>,
  ): Promise<void> {
    const service = new LockService({ stores: { default: etcdStore({ hosts }) }, clock });
    const acquired: { attempts: number }[] = [];
    service.events.subscribe((event) => event.type === 'acquired' && acquired.push(event));
    if (open) await service.open();
    await work(service, acquired).finally(() => service.close(0));
  }

  async function leases(): Promise<string[]> {
    const { leases: found = [] } = (await server.send('lease/leases', {})) as { leases?: { ID: string }[] };
    return found.map(({ ID }) => ID);
  }

  async function keys(): Promise<number> {
    const { count = '0' } = await server.send('kv/range', { key: 'AA==', range_end: 'AA==' });
    return Number(count);
  }
});

const base64 = (text: string): string => Buffer.from(text).toString('base64');
