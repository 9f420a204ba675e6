// How each library is used: as its own documentation shows, on one Redis, for a lock of 30 seconds that only its owner can
// release. Where the documentation offers two ways, the faster one is taken. A caller waits until it has the lock.
import { randomUUID } from 'node:crypto';

import { Redis } from 'ioredis';
import { LockService } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';

import { requirePeer } from './peers.mjs';

const TTL_MS = 30_000;
const FOR_EVER_MS = 600_000;

export const OURS = 'nestjs-distributed-lock';
export const OURS_AROUND_WORK = 'nestjs-distributed-lock, withLock()';
/** The least that any lock on Redis has to do. It cannot wait, and nothing notices when the lock is lost. */
export const BARE = 'bare SET NX PX and compare-and-delete';

/** Each entry connects to Redis and resolves with `withLock(key, work)`. */
const CONNECT = {
  async [BARE](port) {
    const client = new Redis(port);
    const lua = `if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0`;
    client.defineCommand('compareAndDelete', { numberOfKeys: 1, lua });
    return async (key, work) => {
      const owner = randomUUID();
      if ((await client.set(key, owner, 'PX', TTL_MS, 'NX')) !== 'OK') throw new Error(`${key} is locked.`);
      try {
        return await work();
      } finally {
        await client.compareAndDelete(key, owner);
      }
    };
  },

  // As the peers below: acquire() and release().
  async [OURS](port) {
    const locks = ourLocks(port);
    return async (key, work) => {
      const lease = await locks.acquire(key, { ttlMs: TTL_MS, waitMs: FOR_EVER_MS });
      try {
        return await work();
      } finally {
        await lease.release();
      }
    };
  },

  // What `@Locked()` does. In addition, the work can read its lease and token from anywhere.
  async [OURS_AROUND_WORK](port) {
    const locks = ourLocks(port);
    return (key, work) => locks.withLock(key, { ttlMs: TTL_MS, waitMs: FOR_EVER_MS }, work);
  },

  // acquire() and release(), because using() costs a timer more. retryCount -1 means: wait until it is free.
  async redlock(port) {
    const { default: Redlock } = requirePeer('redlock');
    return throughRedlock(new Redlock([new Redis(port)], { retryCount: -1 }));
  },

  async '@sesamecare-oss/redlock'(port) {
    const { Redlock } = requirePeer('@sesamecare-oss/redlock');
    return throughRedlock(new Redlock([new Redis(port)], { retryCount: -1 }));
  },

  async 'redis-semaphore'(port) {
    const { Mutex } = requirePeer('redis-semaphore');
    const client = new Redis(port);
    return async (key, work) => {
      const mutex = new Mutex(client, key, { lockTimeout: TTL_MS, acquireTimeout: FOR_EVER_MS });
      await mutex.acquire();
      try {
        return await work();
      } finally {
        await mutex.release();
      }
    };
  },

  // `lean` is its fastest mode. The standard mode sends a PING before the first lock of each key.
  async 'redlock-universal'(port) {
    const { createLock, IoredisAdapter } = requirePeer('redlock-universal');
    const adapter = new IoredisAdapter(new Redis(port));
    const options = { adapter, ttl: TTL_MS, retryAttempts: 1_000_000, performance: 'lean' };
    return async (key, work) => {
      const lock = createLock({ ...options, key });
      const handle = await lock.acquire();
      try {
        return await work();
      } finally {
        await lock.release(handle);
      }
    };
  },

  // Its decorator calls runWithLock(), too. `blocking` waits until the lock is free. It has no way to be silent: with
  // `none` it logs everything, so `error` is the quietest.
  async murlock(port) {
    requirePeer('reflect-metadata');
    const { NestFactory } = requirePeer('@nestjs/core');
    const { MurLockModule, MurLockService } = requirePeer('murlock');
    const redisOptions = { url: `redis://127.0.0.1:${port}` };
    const options = { redisOptions, wait: 100, maxAttempts: 3, logLevel: 'error', blocking: true };
    const app = await NestFactory.createApplicationContext(MurLockModule.forRoot(options), {
      logger: ['error'],
    });
    const service = app.get(MurLockService);
    return (key, work) => service.runWithLock(key, TTL_MS, work);
  },

  async 'simple-redis-mutex'(port) {
    const { lock } = requirePeer('simple-redis-mutex');
    const client = await nodeRedis(port);
    return async (key, work) => {
      const release = await lock(client, key, { timeout: TTL_MS });
      try {
        return await work();
      } finally {
        await release();
      }
    };
  },

  async '@redis-kit/lock'(port) {
    const { Redlock } = requirePeer('@redis-kit/lock');
    const locks = new Redlock([await nodeRedis(port)], { maxRetryAttempts: 1_000_000 });
    return async (key, work) => {
      const lock = await locks.acquire(key, TTL_MS);
      try {
        return await work();
      } finally {
        await lock.release();
      }
    };
  },

  // Opens its own connections. Its lease is 30 seconds by default.
  async 'node-redisson'(port) {
    const { Redisson } = requirePeer('node-redisson');
    const redisson = new Redisson({ redis: { options: { host: '127.0.0.1', port } } });
    return async (key, work) => {
      const lock = redisson.getLock(key);
      await lock.lock();
      try {
        return await work();
      } finally {
        await lock.unlock();
      }
    };
  },
};

export const PEERS = Object.keys(CONNECT).filter((name) => ![BARE, OURS, OURS_AROUND_WORK].includes(name));

export const connect = (name, port) => CONNECT[name](port);

const ourLocks = (port) => new LockService({ stores: { default: redisStore({ client: new Redis(port) }) } });

function throughRedlock(redlock) {
  redlock.on('error', () => undefined); // as its documentation requires: a busy lock is reported here, too
  return async (key, work) => {
    const lock = await redlock.acquire([key], TTL_MS);
    try {
      return await work();
    } finally {
      await lock.release();
    }
  };
}

function nodeRedis(port) {
  return requirePeer('redis')
    .createClient({ url: `redis://127.0.0.1:${port}` })
    .connect();
}
