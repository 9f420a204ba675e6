import { Redis } from 'ioredis';
import {
  CurrentAttempt,
  Idempotent,
  type Attempt,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';

import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';
import { loggedApp } from './logged-app.js';

class Payments {
  @Idempotent('payment:<id>')
  async pay(id: string, @CurrentAttempt() attempt?: Attempt) {
    return attempt!.step('charge', { id }, () => 'paid', { onUnknown: 'rerun', keyTtlMs: Infinity });
  }
}

describeWithServers(['redis'], 'steps with their journal on Redis', () => {
  const opened = new Opened();
  let server: RedisServer;
  let client: Redis;

  beforeAll(async () => {
    server = await startRedis();
    client = new Redis(server.url);
  });
  beforeEach(() => client.flushall());
  afterAll(() => {
    client.disconnect();
    return server.stop();
  });

  const boot = (options: DistributedLockOptions) =>
    loggedApp(opened, { namespace: 'shop', ...options }, { providers: [Payments] });

  describe.each<[string, (settings: { requirePersistence?: boolean }) => DistributedLockOptions]>([
    ['a URL', (settings) => ({ store: { url: server.url, ...settings } })],
    [
      'a URL of the records',
      (settings) => ({ store: 'memory:', idempotency: { store: { url: server.url, ...settings } } }),
    ],
    ['redisStore()', (settings) => ({ store: redisStore({ client, ...settings }) })],
    [
      'redisIdempotencyStore()',
      (settings) => ({
        store: 'memory:',
        idempotency: { store: redisIdempotencyStore({ client, ...settings }) },
      }),
    ],
  ])('given as %s', (_, optionsWith) => {
    it.each([{}, { requirePersistence: true }])('fail the boot with %j', async (settings) => {
      await expect(boot(optionsWith(settings))).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringMatching(/^\[STEPS_STORE_VOLATILE\] .*requirePersistence: false/),
      });
    });

    it('run with requirePersistence: false, and the boot warns once', async () => {
      const { app, logged } = await boot(optionsWith({ requirePersistence: false }));
      expect(logged('STEPS_STORE_VOLATILE')).toEqual([expect.stringContaining('Redis')]);
      expect(await app.get(Payments).pay('7')).toBe('paid');
      expect(logged('STEPS_STORE_VOLATILE')).toHaveLength(1);
    });
  });

  it("are not allowed by the option of the locks' store, if the records have their own", async () => {
    const store = redisStore({ client, requirePersistence: false });
    await expect(boot({ store, idempotency: { store: redisIdempotencyStore({ client }) } })).rejects.toThrow(
      '[STEPS_STORE_VOLATILE]',
    );
  });

  it('cause no warning in an application that has none', async () => {
    const { logged } = await loggedApp(opened, { store: { url: server.url, requirePersistence: false } });
    expect(logged('STEPS_STORE_VOLATILE')).toEqual([]);
  });
});
