import { Test } from '@nestjs/testing';
import { Redis } from 'ioredis';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  LockService,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';
import { loggedApp } from './logged-app.js';

class Payments {
  @Idempotent('payment:<0>', { fingerprint: false })
  async pay(_id: string, receipt: string) {
    return receipt;
  }
}

describeWithServers(['redis'], 'redisStore() as the only store of a module', () => {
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

  async function pay(options: DistributedLockOptions, receipt: string) {
    const { app } = await loggedApp(opened, options, { providers: [Payments] });
    return app.get(Payments).pay('7', receipt);
  }

  it.each([undefined, '', 'lock:', 'billing:'])(
    "replays a URL's record with the keyPrefix %p",
    async (keyPrefix) => {
      await pay({ store: { url: server.url, keyPrefix } }, 'first');
      const store = redisStore({ client, keyPrefix });
      expect(await pay({ store }, 'second')).toBe('first');
      expect(await pay({ store: () => store, idempotency: { caller: 'anybody' } }, 'third')).toBe('first');
    },
  );

  it('leaves the records of a second factory under its own prefix', async () => {
    await pay({ store: server.url }, 'first');
    const store = redisStore({ client, keyPrefix: 'billing:' });
    expect(await pay({ store, idempotency: { store: redisIdempotencyStore({ client }) } }, 'second')).toBe(
      'first',
    );
  });

  it('stores the records of idempotentRoutes', async () => {
    const options = { store: redisStore({ client }), idempotentRoutes: true };
    const { app } = await loggedApp(opened, options);
    expect(await app.get(IdempotencyService).runOnce('order', {}, () => 1)).toBe(1);
  });

  it('opens no records for an application that only locks', async () => {
    const { app } = await loggedApp(opened, { store: redisStore({ client }) });
    expect(app.get(IdempotencyService)).toBeNull();
    expect(await client.keys('idempotency:*')).toEqual([]);
  });

  it('boots an application that only locks, although a provider injects IdempotencyService', async () => {
    const providers = [
      { provide: 'mailer', inject: [IdempotencyService], useFactory: (calls: unknown) => ({ calls }) },
    ];
    const { app } = await loggedApp(opened, { store: redisStore({ client }) }, { providers });
    expect(app.get('mailer')).toEqual({ calls: null });
  });

  it.each([undefined, '', { url: undefined }])(
    'does not replace the unset idempotency.store %p',
    async (store) => {
      await expect(pay({ store: redisStore({ client }), idempotency: { store } }, 'first')).rejects.toThrow(
        'idempotency.store is no idempotency store',
      );
    },
  );

  it('names the option that a provider from a factory needs', async () => {
    const providers = [{ provide: Payments, useFactory: () => new Payments() }];
    const store = redisStore({ client });
    await expect(loggedApp(opened, { store }, { providers })).rejects.toThrow('idempotency: {} is enough');
    const { app } = await loggedApp(opened, { store, idempotency: {} }, { providers });
    expect(await app.get(Payments).pay('7', 'first')).toBe('first');
  });

  it('rejects a client without scripts, unless a test has replaced the locks', async () => {
    const store = redisStore({ client: { info: () => client.info() } as never });
    await expect(loggedApp(opened, { store })).rejects.toThrow('has no method evalsha()');
    opened.atEnd(async () => LockTesting.uninstall());
    const app = await Test.createTestingModule({ imports: [DistributedLockModule.forRoot({ store })] })
      .overrideProvider(LockService)
      .useValue(LockTesting.install())
      .compile();
    opened.atEnd(() => app.close());
    expect(await app.get(LockService).withLock('report', () => 'sent')).toBe('sent');
  });
});
