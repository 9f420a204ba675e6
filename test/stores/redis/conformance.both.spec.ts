import { Redis } from 'ioredis';
import type { LockStore } from 'nestjs-distributed-lock';
import { redisStore, type RedisStoreOptions } from 'nestjs-distributed-lock/redis';
import type { LockStoreHarness } from 'nestjs-distributed-lock/testing';

import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';
import { leaveToMatrix } from '../../support/suites.js';
import { itConforms } from '../run-conformance.js';

/** What the two ways to configure the store differ in. */
interface Setup {
  readonly title: string;
  /** All prefixes that end up before the key. */
  readonly prefix: string;
  options(url: string, clients: Redis[]): RedisStoreOptions;
  readonly use?: (store: LockStore) => LockStore;
}

const setups: readonly Setup[] = [
  { title: 'by url', prefix: 'lock:', options: (url) => ({ url }) },
  {
    title: "on the application's client with a keyPrefix",
    prefix: 'app:billing:',
    options: (url, clients) => ({ client: clientOf(clients, url, 'app:'), keyPrefix: 'billing:' }),
  },
  {
    title: 'whose keys have one permit, which is as good as a lock',
    prefix: 'lock:',
    options: (url) => ({ url }),
    use: withOnePermit,
  },
];

describeWithServers(['redis'], 'the Redis store', () => {
  describe.each(setups)('$title', ({ title, prefix, options, use = (store) => store }) => {
    if (title !== 'by url') leaveToMatrix();
    const clients: Redis[] = [];
    let server: RedisServer;
    let raw: Redis;
    let harness: LockStoreHarness;

    beforeAll(async () => {
      server = await startRedis();
      raw = clientOf(clients, server.url);
      harness = {
        connect: () => Promise.resolve(use(redisStore(options(server.url, clients)))),
        evict: async (key) => void (await raw.del(`${prefix}{${key}}:owner`)),
        restart: async () => {
          await server.kill();
          await server.start();
        },
        tokenFloor: () => (Date.now() - 60_000) * 1_000,
        tellsRemainingTime: true,
        lacks: use === withOnePermit ? ['offersPermits'] : [],
        peek: async (key) => ((await raw.exists(`${prefix}{${key}}:owner`)) === 1 ? 'taken' : 'free'),
      };
    });
    afterAll(async () => {
      for (const client of clients) client.disconnect();
      await server.stop();
    });

    itConforms(() => harness);
  });
});

function withOnePermit(store: LockStore): LockStore {
  const permit = { permits: 1 };
  const changed: Partial<LockStore> = {
    offersPermits: false, // the cases about permits write their own number
    tryAcquire: (claim, timeoutMs) => store.tryAcquire({ ...claim, ...permit }, timeoutMs),
    renew: (claims, timeoutMs) =>
      store.renew(
        claims.map((claim) => ({ ...claim, ...permit })),
        timeoutMs,
      ),
    release: (request, timeoutMs) => store.release({ ...request, ...permit }, timeoutMs),
  };
  const get = (_: LockStore, name: keyof LockStore): unknown => {
    const own: unknown = changed[name] ?? store[name];
    return typeof own === 'function' ? (own.bind(store) as unknown) : own;
  };
  return new Proxy(store, { get });
}

function clientOf(clients: Redis[], url: string, keyPrefix = ''): Redis {
  const client = new Redis(url, { keyPrefix });
  client.on('error', () => undefined); // the restart case
  clients.push(client);
  return client;
}
