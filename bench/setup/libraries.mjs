// How each library is used: as its own documentation shows, on one Redis, for a lock of 30 seconds that only its owner can
// release. Where the documentation offers two ways, the faster one is taken. A caller waits until it has the lock.
import { Redis } from 'ioredis';
import { LockService } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';

import { requirePeer } from './peers.mjs';

const TTL_MS = 30_000;
const FOR_EVER_MS = 600_000;

const OURS = '`acquire()` and `release()`';
export const OURS_AROUND_WORK = '`withLock()`';
export const BASELINE = 'redis-semaphore';

/** Each entry connects to Redis and resolves with `withLock(key, work)`. */
const CONNECT = {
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
    const redlock = new Redlock([new Redis(port)], { retryCount: -1 });
    redlock.on('error', () => undefined); // as its documentation requires: a busy lock is reported here, too
    return async (key, work) => {
      const lock = await redlock.acquire([key], TTL_MS);
      try {
        return await work();
      } finally {
        await lock.release();
      }
    };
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
};

export const LIBRARIES = Object.keys(CONNECT);

export const connect = (name, port) => CONNECT[name](port);

const ourLocks = (port) => new LockService({ stores: { default: redisStore({ client: new Redis(port) }) } });
