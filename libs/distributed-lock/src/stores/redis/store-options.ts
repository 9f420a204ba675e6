// The options of `redisStore()`. `redisIdempotencyStore()` takes most of them too.

import { valueRule } from '../../core/index.js';
import type { NodeRedisClient, RedisClient, RedisTarget } from './server/index.js';

interface RedisStoreSettings {
  /**
   * The prefix of the store's Redis keys.
   *
   * If you set it, the store's idempotency records go under `<keyPrefix>idempotency:`.
   * If your `client` has a `keyPrefix` too, that one comes first. Default `lock:`.
   */
  readonly keyPrefix?: string;
  /**
   * Accepts a server that may evict keys under memory pressure. An evicted lock is lost, and an evicted idempotency
   * record lets work run twice. By default such a server fails the boot: give it `maxmemory-policy noeviction`.
   */
  readonly allowEviction?: boolean;
  /**
   * `false` accepts that the server forgets finished calls in a restart or a failover. Default true: the boot fails if the
   * server has the records of steps. Outside development, it also fails if the server has `appendonly no`, and has other
   * records or the ticks of a job with `catchUpMs`. `allowEviction` skips only the latter check.
   */
  readonly requirePersistence?: boolean;
  /**
   * How many replicas of the Redis server must acknowledge each acquisition and renewal. If fewer acknowledge an
   * acquisition, the lock is released and the call throws `STORE_UNAVAILABLE`. A renewal is retried until the lease
   * expires. A failover to a replica that has not acknowledged can still lose the lock. Default 0.
   */
  readonly minReplicas?: number;
}

export const REQUIRE_PERSISTENCE_RULE = valueRule('flag', true);

/** Options of `redisStore()`. Set one of `url`, `client`, `sentinels` and `cluster`. */
export type RedisStoreOptions = RedisStoreSettings & RedisTarget;

/** A factory's options, whose `client` may also be one of node-redis. The exported types stay narrow for code that reads them. */
export type WithAnyClient<Options> =
  | Options
  | (Omit<Extract<Options, { readonly client: RedisClient }>, 'client'> & {
      readonly client: RedisClient | NodeRedisClient;
    });
