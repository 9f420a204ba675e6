import { setTimeout as sleep } from 'node:timers/promises';

import { Redis } from 'ioredis';
import { LockService, systemClock } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';

import { describeOnEachDialect } from '../support/databases.js';
import { until } from '../support/eventually.js';
import { describeWithServers, startRedis, type RedisServer } from '../support/servers/index.js';
import { testWaitQueue, withLockTables } from './wait-queues.js';

describeWithServers(['redis'], 'the wait queue, on Redis', () =>
  testWaitQueue(async () => {
    const server = await startRedis();
    return { place: server.url, stop: () => server.stop() };
  }),
);

describeWithServers(['redis'], 'a hand-off among four replicas on Redis', () => {
  const CALLS = 10;
  const QUEUE = 'app:lock:{hot}:queue';
  let server: RedisServer;
  const ends: (() => unknown)[] = [];

  beforeEach(async () => void (server = await startRedis()));
  afterEach(async () => {
    for (const end of ends.splice(0).reverse()) await end();
    await server.stop();
  });

  function connect(keyPrefix = '') {
    const client = new Redis(server.url, { keyPrefix });
    ends.push(() => client.disconnect());
    return client;
  }

  /**
   * @param older how many replicas behave as version 0.3: they poll the queue, and publish only empty messages, on release
   * @param callers in each replica. Together they make `CALLS` calls, each caller one after the other
   */
  async function takeTurns(older: number, callers = CALLS) {
    // Time stands still, so that no replica misses its turn on a slow machine.
    const clock = { ...systemClock, monotonicMs: () => 0 };
    let commands = 0;
    const replica = (isOlder = false) => {
      const client = connect('app:');
      const send = (text: string, keys: number, ...args: string[]) => {
        commands += args.some((arg) => arg.includes('{hot}:')) && !args[0]!.endsWith('processes') ? 1 : 0;
        const asOlder = text.replace("queue .. ' -2'", "''").replace("ARGV[4] and waiters ~= ''", 'false');
        return client.eval(isOlder ? asOlder : text, keys, ...args);
      };
      const evalsha = () => Promise.reject(new Error('NOSCRIPT'));
      const duplicate = client.duplicate.bind(client);
      const store = redisStore({
        client: Object.assign({ info: () => client.info(), eval: send, evalsha }, { duplicate }),
      });
      if (isOlder) store.watchWaitQueue = undefined;
      const locks = new LockService({
        stores: { default: store },
        clock,
        defaults: { ttlMs: 600_000, waitMs: 600_000 },
      });
      ends.push(() => locks.close(0));
      return locks;
    };
    const raw = connect();
    const lease = await replica().acquire('hot');
    let order = '';
    const calls: Promise<unknown>[] = [];
    for (const [i, name] of [...'abcd'].entries()) {
      const locks = replica(i % 2 === 0 && i < 2 * older);
      const loop = async () => {
        for (let call = 0; call < CALLS / callers; call += 1)
          await locks.withLock('hot', () => ((order += name), sleep(5)));
      };
      calls.push(...Array.from({ length: callers }, loop));
      await until(`${name} queues`, async () => (await raw.strlen(QUEUE)) === 3 * (i + 1));
    }
    const listeners = async () => (await raw.pubsub('NUMSUB', 'lock:{hot}:owner:released'))[1];
    await until('all have subscribed', async () => (await listeners()) === 4);
    commands = 0;
    await lease.release();
    await Promise.all(calls);
    return { order, perHandOff: commands / order.length };
  }

  it('takes three commands', async () => {
    const { order, perHandOff } = await takeTurns(0);
    expect(order).toBe('abcd'.repeat(CALLS));
    expect(perHandOff).toBeGreaterThanOrEqual(3);
    expect(perHandOff).toBeLessThan(4); // a few reads follow the subscription, or a response that a message has overtaken
  });

  it('takes four commands with one caller per replica, which has to join the queue for each call', async () => {
    const { order, perHandOff } = await takeTurns(0, 1);
    expect(order).toBe('abcd'.repeat(CALLS));
    expect(perHandOff).toBeLessThan(5);
  });

  it.each([CALLS, 1])(
    'keeps the order beside replicas that neither publish the queue nor read the messages, with %i callers each',
    async (callers) => {
      expect((await takeTurns(2, callers)).order).toBe('abcd'.repeat(CALLS));
    },
  );
});

describeOnEachDialect('the wait queue', (start) => testWaitQueue(async () => withLockTables(await start())));
