import { setTimeout as sleep } from 'node:timers/promises';

import { Redis } from 'ioredis';

import { hasCode, LockService } from '../src/core/index.js';
import { redisStore } from '../src/stores/redis/index.js';

/*
 * One of the twenty processes of test/guarantees/races/permits.full.spec.ts. It loads the core alone, because Nest would take most of the time of
 * that test.
 */

/** What it is told, as JSON in its first argument. */
interface PermitsOrder {
  readonly url: string;
  readonly name: string;
  readonly ttlMs: number;
  /** How many permits each key has. */
  readonly keys: Readonly<Record<string, number>>;
}

const { url, name, ttlMs, keys } = JSON.parse(process.argv[2] ?? '') as PermitsOrder;
const locks = new LockService({ name, stores: { default: redisStore({ url }) } });
const history = new Redis(url);

/** Goes in and out until it is killed, and writes that down where no lock looks. */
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
await history.blpop('begin', 0); // those who have begun would slow down the start of the others
await Promise.all(Object.entries(keys).map(([key, permits]) => visit(key, permits)));
