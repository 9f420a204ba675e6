// The factories take each client of node-redis, and code that reads their options still gets the commands of ioredis.
import {
  redisIdempotencyStore,
  redisStore,
  redlockStore,
  type RedisStoreOptions,
} from 'nestjs-distributed-lock/redis';
import { createClient, createClientPool, createCluster, createSentinel } from 'redis';

redisStore({ client: createClient(), keyPrefix: 'billing:', minReplicas: 1 });
redisStore({ client: createClientPool() });
redisStore({ client: createCluster({ rootNodes: [] }) });
redisIdempotencyStore({ client: createSentinel({ name: 'billing', sentinelRootNodes: [] }) });
redlockStore({ clients: [createClient(), createClient(), createClient()] });

// @ts-expect-error connect() was not awaited
redisStore({ client: createClient().connect() });

export const infoOf = ({ client }: RedisStoreOptions): Promise<string> | undefined => client?.info();
