// `minReplicas` on a Redis Cluster whose slots change their node.

import { Cluster } from 'ioredis';
import type { LockStore } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { createCluster } from 'redis';

import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import {
  describeWithServers,
  type RedisCluster,
  type RedisServer,
  startRedisCluster,
} from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';

const TIMEOUT_MS = 30_000;
const UNCONFIRMED = /only 0 of 1 replicas/;

describeWithServers(['redis'], 'minReplicas on a cluster', () => {
  const opened = new Opened();
  let redis: RedisCluster;
  /** Only these two masters have a replica. */
  let first: RedisServer;
  let second: RedisServer;
  let lonely: RedisServer;
  let failOverFirst: () => Promise<void>;

  beforeAll(async () => {
    redis = await startRedisCluster();
    [first, second, lonely] = redis.nodes as [RedisServer, RedisServer, RedisServer];
    for (const { port } of redis.nodes)
      await redisCommand(port, 'CONFIG', 'SET', 'cluster-allow-replica-migration', 'no');
    [failOverFirst] = await Promise.all([redis.prepareFailover(first), redis.prepareFailover(second)]);
  });
  afterAll(() => redis.stop());

  function ioredis(options: object): Cluster {
    const client = new Cluster([...redis.addresses], options).on('error', () => undefined);
    opened.atEnd(async () => client.disconnect());
    return client;
  }

  async function nodeRedis(keyPrefix: string) {
    const client = createCluster({ rootNodes: [{ url: first.url }], keyPrefix }).on('error', () => undefined);
    opened.atEnd(async () => client.destroy());
    return client.connect();
  }

  const CLIENTS: readonly [name: string, prefix: string, target: () => Promise<object>][] = [
    ['our own client', '', async () => ({ cluster: redis.addresses })],
    ['ioredis with a keyPrefix', 'a:', async () => ({ client: ioredis({ keyPrefix: 'a:' }) })],
    [
      'ioredis with one in redisOptions',
      'b:',
      async () => ({ client: ioredis({ redisOptions: { keyPrefix: 'b:' } }) }),
    ],
    ['node-redis with a keyPrefix', 'c:', async () => ({ client: await nodeRedis('c:') })],
  ];

  /** A lock whose slot is on the first master, and a store that has learned that. */
  async function heldLock(key: string, prefix: string, target: () => Promise<object>) {
    const ownerKey = `${prefix}lock:{${key}}:owner`;
    const slot = await redis.slotOf(ownerKey);
    if ((await redis.ownerOf(slot)) !== first) await redis.move(slot, first);
    const options = { ...(await target()), minReplicas: 1 } as Parameters<typeof redisStore>[0];
    const store: LockStore = opened.store(redisStore(options));
    const claim = { key, ownerId: 'a', ttlMs: 600_000 };
    expect(await confirmed(() => store.tryAcquire(claim, TIMEOUT_MS))).toMatchObject({ kind: 'granted' });
    expect(await redisCommand(first.port, 'EXISTS', ownerKey)).toBe(1);
    return { slot, renew: () => store.renew([claim], TIMEOUT_MS) };
  }

  /** A replica on a busy machine may confirm too late. Any other error is final. */
  async function confirmed<T>(write: () => Promise<T>): Promise<T | Error> {
    return eventually(() =>
      write().catch((error: Error) => (UNCONFIRMED.test(error.message) ? Promise.reject(error) : error)),
    );
  }

  it.each(CLIENTS)('renews a lock while its slot moves, with %s', async (name, prefix, target) => {
    const { slot, renew } = await heldLock(`moving ${name}`, prefix, target);
    const renewals: unknown[] = [];
    await redis.move(slot, second, async () => void renewals.push(await confirmed(renew)));
    expect([...renewals, await confirmed(renew)]).toEqual([['renewed'], ['renewed'], ['renewed']]);
  });

  it.each(CLIENTS)(
    'counts the replicas of the node that the slot has moved to, with %s',
    async (name, prefix, target) => {
      const { slot, renew } = await heldLock(`moved ${name}`, prefix, target);
      const renewals: unknown[] = [];
      await redis.move(slot, lonely, async () => void renewals.push(await renew().catch(String)));
      expect(renewals.at(-1)).toMatch(UNCONFIRMED); // the keys have moved, and the slot has not
      await expect(renew()).rejects.toThrow(UNCONFIRMED);
    },
  );

  it('renews the locks of all clients after a planned failover', async () => {
    const locks = [];
    for (const [name, prefix, target] of CLIENTS)
      locks.push(await heldLock(`failover ${name}`, prefix, target));
    await failOverFirst();
    for (const { renew } of locks) expect(await confirmed(renew)).toEqual(['renewed']);
  });
});
