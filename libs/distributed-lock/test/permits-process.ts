// One of the twenty processes that test/guarantees/locks/races/permits.full.spec.ts starts. It loads only the core, because
// loading Nest would take most of that test's time.

import { setTimeout as sleep } from 'node:timers/promises';

import { Redis } from 'ioredis';

import { hasCode } from '../src/core/index.js';
import { LockService } from '../src/locks/index.js';
import { redisStore } from '../src/stores/redis/index.js';

/** The configuration, passed as JSON in the first argument. */
interface PermitsConfig {
  readonly url: string;
  readonly name: string;
  readonly ttlMs: number;
  /** How many permits each key has. */
  readonly keys: Readonly<Record<string, number>>;
}

const { url, name, ttlMs, keys } = JSON.parse(process.argv[2] ?? '') as PermitsConfig;
const locks = new LockService({ name, stores: { default: redisStore({ url }) } });
const history = new Redis(url);

/** Acquires and releases a permit until the process is killed, and logs each step to a Redis list that no lock uses. */
async function visit(key: string, permits: number): Promise<never> {
  for (;;) {
    const note = (what: string): Promise<number> => history.rpush(`history of ${key}`, `${what} ${name}`);
    await locks
      .withLock(key, { permits, ttlMs, waitMs: Infinity }, async () => {
        await note('enters');
        await sleep(50 + Math.random() * 50);
        await note('leaves');
      })
      .catch((error: unknown) => {
        if (!hasCode(error, 'LEASE_LOST')) throw error;
        return note('was-late');
      });
  }
}

await history.rpush('ready', name);
await history.blpop('begin', 0); // a process that starts early would slow down the boot of the others
await Promise.all(Object.entries(keys).map(([key, permits]) => visit(key, permits)));
