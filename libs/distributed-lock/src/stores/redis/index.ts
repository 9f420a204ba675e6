export { inspectRedis } from './inspect-redis.js';
export type { RedisAccess, RedisAddress, RedisClient, RedisPipeline } from './server/index.js';
export { redisIdempotencyStore, type RedisIdempotencyStoreOptions } from './redis-idempotency-store.js';
export { redisStore } from './redis-store.js';
export { redlockStore, type RedlockStoreOptions } from './redlock/index.js';
export type { RedisStoreOptions } from './store-options.js';
