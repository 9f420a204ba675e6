// Connections to one address that do not reach the same data: at boot, and after a reconnect.

import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';

import { Redis } from 'ioredis';
import { type LockStore, storesAt } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { createClient } from 'redis';

import { isServerAway } from '../../../libs/distributed-lock/test/setup-internals.js';
import { loggedApp } from '../../nest/setups/logged-app.js';
import { eventually, until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { runCommand } from '../../support/processes/command-line.js';
import { describeWithServers, type RedisServer, startRedis } from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';

const TWO_PRIMARIES = /leads to two servers that accept writes/;
const TIMEOUT_MS = 30_000;

describeWithServers(['redis'], 'an address of Redis', () => {
  const opened = new Opened();
  let one: RedisServer;
  let other: RedisServer;

  beforeEach(async () => {
    const options = { appendOnly: true, settings: ['--repl-diskless-sync-delay', '0'] };
    [one, other] = [opened.server(await startRedis(options)), opened.server(await startRedis(options))];
  });

  async function listen(onConnection: (client: Socket) => void): Promise<string> {
    const listener = createServer((client) => onConnection(client.on('error', () => undefined)));
    await once(listener.listen(0, '127.0.0.1'), 'listening');
    opened.atEnd(async () => listener.close());
    return `redis://127.0.0.1:${(listener.address() as AddressInfo).port}`;
  }

  /** Hands new connections to its `servers` in turn. */
  async function startBalancer(...servers: RedisServer[]) {
    const clients: Socket[] = [];
    const url = await listen((client) => {
      const server = connect(servers[clients.length % servers.length]!.port, '127.0.0.1');
      clients.push(client.on('close', () => server.destroy()));
      client.pipe(server.on('error', () => undefined).on('close', () => client.destroy())).pipe(client);
    });
    return { url, servers, clients };
  }

  async function follow(replica: RedisServer, primary: RedisServer): Promise<void> {
    await redisCommand(replica.port, 'REPLICAOF', primary.host, String(primary.port));
    await until('the replica follows', async () =>
      String(await redisCommand(replica.port, 'INFO')).includes('master_link_status:up'),
    );
  }

  const acquire = (store: LockStore, ownerId: string) =>
    store.tryAcquire({ key: 'order:7', ownerId, ttlMs: 600_000 }, TIMEOUT_MS);

  const CLIENTS = {
    async ioredis(url: string) {
      const client = new Redis(url);
      opened.atEnd(async () => client.disconnect());
      return client;
    },
    async 'node-redis'(url: string) {
      const client = await createClient({ url }).connect();
      opened.atEnd(async () => client.destroy());
      return client;
    },
  };

  describe('that leads to two primaries', () => {
    it('fails the boot and doctor, and grants a lock once when it leads to one', async () => {
      const { url, servers } = await startBalancer(one, other);
      await expect(loggedApp(opened, { store: url, bootWaitMs: 0 })).rejects.toMatchObject({
        code: 'STORE_UNAVAILABLE',
        message: expect.stringMatching(TWO_PRIMARIES),
      });
      expect(await runCommand(['doctor'], url)).toMatchObject({
        code: 1,
        complained: expect.stringMatching(TWO_PRIMARIES),
      });
      servers.pop();
      const stores = [opened.store(redisStore({ url })), opened.store(redisStore({ url }))];
      for (const store of stores) await store.open?.();
      const answers = await Promise.all(stores.map((store, i) => acquire(store, `owner-${i}`)));
      expect(answers.map(({ kind }) => kind).sort()).toEqual(['busy', 'granted']);
    });

    it('fails the boot if it has only the records', async () => {
      const { url } = await startBalancer(one, other);
      const options = { store: one.url, idempotency: { store: url }, bootWaitMs: 0 };
      await expect(loggedApp(opened, options)).rejects.toThrow(TWO_PRIMARIES);
    });

    it.each(['ioredis', 'node-redis'] as const)('fails the boot with a client of %s', async (name) => {
      const client = await CLIENTS[name]((await startBalancer(one, other)).url);
      await expect(opened.store(redisStore({ client })).open?.()).rejects.toThrow(TWO_PRIMARIES);
    });

    it('delays the boot until a failover has demoted the server that it had reached first', async () => {
      const { url, servers, clients } = await startBalancer(one, other);
      const store = opened.store(redisStore({ url }));
      const open = async () => store.open?.();
      await expect(open()).rejects.toThrow(TWO_PRIMARIES);
      await follow(one, other);
      servers.shift();
      const connectionsBefore = clients.length;
      const failures: unknown[] = [];
      await until('it opens', () =>
        open().then(
          () => true,
          (error) => !failures.push(error),
        ),
      );
      expect(failures.filter((error) => !isServerAway(error))).toEqual([]);
      expect(clients.length - connectionsBefore).toBeGreaterThanOrEqual(36);
      await acquire(store, 'first');
      expect(await acquire(opened.store(redisStore({ url: other.url })), 'second')).toMatchObject({
        kind: 'busy',
      });
    });
  });

  describe('that leads to one primary', () => {
    it('is probed once for the locks and the records, on twelve connections that are closed again', async () => {
      const { url, clients } = await startBalancer(one);
      const { locks, records } = await storesAt(url);
      for (const store of [locks, records!()]) {
        opened.atEnd(() => store.close());
        await store.open?.();
      }
      expect(clients).toHaveLength(2 + 12);
      await until(
        'only the stores are connected',
        () => clients.filter((each) => !each.destroyed).length === 2,
      );
      expect(await redisCommand(one.port, 'KEYS', '*probe*')).not.toContainEqual(
        expect.stringContaining('primary'),
      );
    });

    it('passes although some connections reach a read-only replica', async () => {
      await follow(other, one);
      const store = opened.store(redisStore({ url: (await startBalancer(one, other)).url }));
      await expect(store.open?.()).resolves.toBeUndefined();
    });

    it('passes although the server admits no further client, and gives up after four connections', async () => {
      const client = await CLIENTS.ioredis(one.url);
      await client.config('SET', 'maxclients', '1');
      await expect(opened.store(redisStore({ client })).open?.()).resolves.toBeUndefined();
      expect(await client.info('stats')).toMatch(/^rejected_connections:4\b/m);
    });

    it.each(['ioredis', 'node-redis'] as const)(
      'passes with a client of %s that has selected a database, which its copies do not know',
      async (name) => {
        const client = await CLIENTS[name](one.url);
        await client.select(2);
        await expect(opened.store(redisStore({ client })).open?.()).resolves.toBeUndefined();
      },
    );
  });

  describe('after a reconnect', () => {
    /** Tries to get the lock while the store makes some new connections. */
    async function expectNoGrant(store: LockStore, server: RedisServer): Promise<void> {
      const admin = await CLIENTS.ioredis(server.url);
      const connections = async () => Number(/total_connections_received:(\d+)/.exec(await admin.info())![1]);
      const enough = (await connections()) + 4;
      let isGranted = false;
      await until('the store has tried other connections', async () => {
        isGranted ||= (await acquire(store, 'second').catch(() => undefined))?.kind === 'granted';
        return isGranted || (await connections()) >= enough;
      });
      expect(isGranted).toBe(false);
    }

    it('grants nothing on a writable replica, and goes on once that is promoted', async () => {
      await redisCommand(other.port, 'CONFIG', 'SET', 'replica-read-only', 'no');
      await follow(other, one);
      const { url, servers, clients } = await startBalancer(one);
      const store = opened.store(redisStore({ url }));
      await store.open?.();
      servers[0] = other;
      for (const client of clients) client.destroy();
      await expectNoGrant(store, other);
      await redisCommand(other.port, 'REPLICAOF', 'NO', 'ONE');
      expect(await eventually(() => acquire(store, 'third'))).toMatchObject({ kind: 'granted' });
    });

    it('grants nothing in database 0 while SELECT is denied', async () => {
      await redisCommand(one.port, 'ACL', 'SETUSER', 'shop', 'on', '>secret', '~*', '&*', '+@all');
      const store = opened.store(redisStore({ url: `${one.url.replace('//', '//shop:secret@')}/2` }));
      await acquire(store, 'first');
      await redisCommand(one.port, 'ACL', 'SETUSER', 'shop', '-select');
      await redisCommand(one.port, 'CLIENT', 'KILL', 'USER', 'shop');
      await expectNoGrant(store, one);
      await redisCommand(one.port, 'ACL', 'SETUSER', 'shop', '+select');
      expect(await eventually(() => acquire(store, 'third'))).toMatchObject({ kind: 'busy' });
    });
  });

  it('names a proxy as a cause if it closes the connection at INFO, and lets the boot wait', async () => {
    const url = await listen((client) => client.on('data', () => client.end()));
    const error: unknown = await opened
      .store(redisStore({ url }))
      .open?.()
      .catch((failure: unknown) => failure);
    expect([String(error), isServerAway(error)]).toEqual([expect.stringMatching(/twemproxy.*INFO/), true]);
  });
});
