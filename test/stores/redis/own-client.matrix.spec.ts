import { redisStore, redlockStore } from 'nestjs-distributed-lock/redis';
import * as redis from 'redis';

import { eventually } from '../../support/eventually.js';
import { expectWokenAtEveryRelease } from '../../support/expect-woken.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startProxy, startRedis } from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';
import { describeOwnClients } from './own-client-cases.js';

const CLAIM = { key: 'report', ownerId: 'owner', ttlMs: 60_000 };

describeWithServers(['redis'], "the application's client of one server", () => describeOwnClients('server'));

describeWithServers(['redis'], 'a client of node-redis', () => {
  const opened = new Opened();

  async function connect(port: number) {
    const client = redis.createClient({ url: `redis://127.0.0.1:${port}` }).on('error', () => undefined);
    opened.atEnd(async () => client.destroy());
    return client.connect();
  }

  it('wakes waiters, also after its subscriber was killed', async () => {
    const { port, url } = opened.server(await startRedis());
    const store = opened.store(redisStore({ client: await connect(port) }));
    const watch = store.watch?.('other', () => undefined);
    await eventually(() => expect(watch?.hears).toBe(true));
    expect(await redisCommand(port, 'CLIENT', 'KILL', 'TYPE', 'pubsub')).toBe(1);
    await expectWokenAtEveryRelease(store, opened.store(redisStore({ url })), CLAIM);
  });

  it.each(['has subscribed', 'gets no reply'])(
    'stays open, and its subscriber that %s ends with the store',
    async (state) => {
      const { port } = opened.server(await startRedis());
      const proxy = opened.server(await startProxy(port));
      const client = await connect(proxy.port);
      const store = redisStore({ client });
      proxy.dropReplies(state === 'gets no reply' ? 1 : 0);
      const watch = store.watch?.('report', () => undefined);
      await eventually(() =>
        expect([proxy.dropsReplies, watch?.hears]).toEqual([false, state === 'has subscribed']),
      );
      expect(await client.clientList()).toHaveLength(2);
      await store.close();
      await eventually(async () => expect(await client.clientList()).toHaveLength(1));
    },
  );

  it('grants no lock that too few replicas have confirmed', async () => {
    const client = await connect(opened.server(await startRedis()).port);
    await expect(redisStore({ client, minReplicas: 1 }).tryAcquire(CLAIM, 100)).rejects.toThrow(
      'only 0 of 1 replicas',
    );
  });

  it('takes a Redlock that excludes a replica with URLs', async () => {
    const servers = await Promise.all([1, 2, 3].map(async () => opened.server(await startRedis())));
    const own = opened.service(
      redlockStore({ clients: await Promise.all(servers.map(({ port }) => connect(port))) }),
    );
    const other = opened.service(redlockStore({ urls: servers.map(({ url }) => url) }));
    await own.open();
    await other.open();
    expect(await own.withLock('report', () => other.tryAcquire('report'))).toBeNull();
  });

  it.each<[string, () => unknown]>([
    ['is not connected', () => redis.createClient()],
    ['is in legacy mode', () => redis.createClient().legacy()],
    ['is a promise', async () => redis.createClient()],
  ])('fails the boot if it %s', async (reason, create) => {
    const rejection = { code: 'LOCK_CONFIG_INVALID', message: expect.stringContaining(reason) };
    await expect(opened.service(redisStore({ client: create() as never })).open()).rejects.toMatchObject(
      rejection,
    );
    const clients = [create(), create(), create()] as never;
    await expect(opened.service(redlockStore({ clients })).open()).rejects.toMatchObject(rejection);
  });
});
