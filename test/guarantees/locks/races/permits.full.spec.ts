import { spawn, type ChildProcess } from 'node:child_process';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { Redis } from 'ioredis';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { until } from '../../../support/eventually.js';
import { describeWithServers, startRedis, type RedisServer } from '../../../support/servers/index.js';

const PROCESSES = 12;
const KILLED = 5;
const TTL_MS = 4_000;
const KEY = 'tenant:7';
/** The positive control: it admits one holder too many. */
const ROOMY_KEY = 'tenant:8';
const KEYS = { [KEY]: 5, [ROOMY_KEY]: 6 };
const LIMIT_MS = 300_000;
const SOON_MS = 30_000;

describeWithServers(['redis'], 'Five permits, and twelve processes that are killed at random', () => {
  const children = new Map<string, ChildProcess>();
  let server: RedisServer;
  let redis: Redis;

  beforeAll(async () => {
    server = await startRedis();
    redis = new Redis(server.url);
    for (let i = 1; i <= PROCESSES; i += 1) start(`visitor-${i}`);
    await until('all are ready', async () => (await redis.llen('ready')) === PROCESSES, LIMIT_MS);
    await redis.rpush('begin', ...children.keys());
    await until('all have been inside', async () => (await visitsTo(KEY)).visitors === PROCESSES, LIMIT_MS);
  }, LIMIT_MS);
  afterAll(async () => {
    for (const child of children.values()) child.kill('SIGKILL');
    redis.disconnect();
    await server.stop();
  });

  function start(name: string): void {
    const runner = join(REPOSITORY, 'test/support/processes/run-typescript.mjs');
    const visitor = join(REPOSITORY, 'libs/distributed-lock/test/permits-process.ts');
    const args = [runner, visitor, JSON.stringify({ url: server.url, name, ttlMs: TTL_MS, keys: KEYS })];
    children.set(name, spawn(process.execPath, args, { stdio: 'inherit' }));
  }

  /**
   * The current holders according to the history that the processes write, and the most that held a permit at once.
   */
  async function visitsTo(key: string, from = 0) {
    const [inside, dead, visitors] = [new Set<string>(), new Set<string>(), new Set<string>()];
    let most = 0;
    const history = await redis.lrange(`history of ${key}`, 0, -1);
    for (const [i, line] of history.entries()) {
      const [what, name = ''] = line.split(' ');
      if (what === 'enters' && !dead.has(name)) inside.add(name);
      else inside.delete(name);
      if (what === 'dies') dead.add(name);
      visitors.add(name);
      if (i >= from) most = Math.max(most, inside.size);
    }
    return { inside: [...inside], most, visitors: visitors.size, length: history.length };
  }

  /** The history records the death first, so that a dead process does not count as a holder. */
  async function kill(name: string): Promise<void> {
    for (const key of Object.keys(KEYS)) await redis.rpush(`history of ${key}`, `dies ${name}`);
    children.get(name)?.kill('SIGKILL');
    children.delete(name);
  }

  it(
    'never have more than five holders, and all five become free again',
    async () => {
      for (let i = 0; i < KILLED; i += 1) {
        await sleep(Math.random() * 100);
        const { inside } = await visitsTo(KEY);
        const candidates = inside.length > 0 ? inside : [...children.keys()];
        await kill(candidates[Math.floor(Math.random() * candidates.length)] ?? '');
      }
      const { length } = await visitsTo(KEY);
      await until('five are inside again', async () => (await visitsTo(KEY, length)).most >= 5, SOON_MS);
      expect((await visitsTo(KEY)).most).toBe(5);
      expect((await visitsTo(ROOMY_KEY)).most).toBe(6);
    },
    LIMIT_MS,
  );

  it(
    'have a sixth holder when one of them was paused for longer than its ttl, until it resumes',
    async () => {
      const paused = await pauseInside();
      await until('another owner has taken its place', async () => (await visitsTo(KEY)).most === 6, SOON_MS);
      expect((await visitsTo(KEY)).inside).toContain(paused);
      children.get(paused)?.kill('SIGCONT');
      const isOut = async (): Promise<boolean> =>
        (await redis.lrange(`history of ${KEY}`, 0, -1)).includes(`was-late ${paused}`);
      await until('it has learned of that', isOut, SOON_MS);
      const { length } = await visitsTo(KEY);
      await until('others go on', async () => (await visitsTo(KEY)).length > length + 100, SOON_MS);
      expect((await visitsTo(KEY, length)).most).toBe(5);
    },
    LIMIT_MS,
  );

  async function pauseInside(): Promise<string> {
    for (;;) {
      const [name = ''] = (await visitsTo(KEY)).inside;
      children.get(name)?.kill('SIGSTOP');
      await sleep(50); // what it has sent before arrives
      if ((await visitsTo(KEY)).inside.includes(name)) return name;
      children.get(name)?.kill('SIGCONT');
    }
  }
});
