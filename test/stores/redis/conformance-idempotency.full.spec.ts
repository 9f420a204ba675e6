import { Redis } from 'ioredis';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';

import {
  describeWithServers,
  startRedisCluster,
  startRedisSentinel,
  type RedisCluster,
  type RedisSentinel,
} from '../../support/servers/index.js';
import { itConforms } from '../run-idempotency-conformance.js';

describeWithServers(['redis'], 'the idempotency store on a cluster', () => {
  let redis: RedisCluster;

  beforeAll(async () => void (redis = await startRedisCluster()));
  afterAll(() => redis.stop());

  itConforms(() => ({
    connect: async () => redisIdempotencyStore({ cluster: redis.addresses.slice(0, 1) }),
    purgesItself: true,
  }));
});

describeWithServers(
  ['redis'],
  'the idempotency store behind sentinels, on a client with a key prefix',
  () => {
    let redis: RedisSentinel;
    let client: Redis;

    beforeAll(async () => {
      redis = await startRedisSentinel();
      client = new Redis({ sentinels: [...redis.sentinels], name: redis.name, keyPrefix: 'app:' });
    });
    afterAll(async () => {
      client.disconnect();
      await redis.stop();
    });

    itConforms(() => ({ connect: async () => redisIdempotencyStore({ client }), purgesItself: true }));
  },
);
