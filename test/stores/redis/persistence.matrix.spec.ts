// The boot on a Redis that has no append-only file.

import { copyFileSync } from 'node:fs';
import { join } from 'node:path';

import { Inject, Injectable, Module, type Provider } from '@nestjs/common';
import { ModuleRef, NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { CronJob } from 'cron';
import { Redis } from 'ioredis';
import {
  DistributedLockModule,
  type DistributedLockOptions,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  ScheduledJobs,
} from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';

import { reportOn } from '../../../libs/distributed-lock/src/operations/cli/audit.js';
import { loggedApp, setNodeEnv } from '../../nest/setups/logged-app.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { runCommand } from '../../support/processes/command-line.js';
import {
  describeWithServers,
  type RedisServer,
  startRedis,
  startRedisCluster,
} from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';

const NO_FILE = /has appendonly no.*CONFIG SET appendonly yes.*requirePersistence: false/;
const WARNING = 'REDIS_NOT_PERSISTENT';
const YEARLY = '0 0 1 1 *';

let paid: number[];

class Payouts {
  @Idempotent('payout:<id>')
  async pay(id: number): Promise<void> {
    paid.push(id);
  }
}

class Invoices {
  @Locked('invoice:<id>')
  async settle(id: number): Promise<number> {
    return id;
  }
}

class Report {
  @Cron(YEARLY)
  @Locked('report', { catchUpMs: 1 })
  async write(): Promise<void> {}
}

@Injectable()
class Mailer {
  constructor(@Inject(IdempotencyService) readonly calls: IdempotencyService) {}
}

class Webhooks {
  @Inject(IdempotencyService) readonly calls!: IdempotencyService;
}

describeWithServers(['redis'], 'a Redis without appendonly', () => {
  const opened = new Opened();
  let redis: RedisServer;

  beforeEach(async () => {
    paid = [];
    redis = opened.server(await startRedis({ settings: ['--repl-diskless-sync-delay', '0'] }));
    setNodeEnv('production');
  });
  afterEach(() => jest.restoreAllMocks());

  function boot(options: DistributedLockOptions = {}, provider: Provider = Payouts) {
    // A boot that fails in a hook returns no application that could be closed.
    const useFactory = (modules: ModuleRef) =>
      opened.atEnd(async () => {
        await modules.get(IdempotencyService, { strict: false })?.close({ graceMs: 0 });
        await modules.get(LockService, { strict: false }).close(0);
      });
    const providers = [provider, { provide: 'closer', inject: [ModuleRef], useFactory }];
    return loggedApp(opened, { store: redis.url, ...options }, { providers });
  }

  /** Boots a replica, pays, and stops. Resolves with the number of warnings. */
  async function pay(store: DistributedLockOptions['store'] = redis.url): Promise<number> {
    const { app, logged, close } = await boot({ store });
    await app.get(Payouts).pay(7);
    await close();
    return logged(WARNING).length;
  }

  function infoHas({ port }: RedisServer, pattern: RegExp): Promise<void> {
    return until(String(pattern), async () => pattern.test(String(await redisCommand(port, 'INFO'))));
  }

  async function turnFileOn(): Promise<void> {
    await redisCommand(redis.port, 'CONFIG', 'SET', 'appendonly', 'yes');
    await infoHas(redis, /aof_rewrite_in_progress:0\s+aof_rewrite_scheduled:0/);
  }

  function clientAt(host: string): Redis {
    const client = new Redis(redis.url).on('error', () => undefined);
    opened.atEnd(async () => client.disconnect());
    client.once('ready', () => (client.options.host = host)).options.retryStrategy = null;
    // Only the name changes. Copies of the client still connect to our own server.
    client.duplicate = (overrides) => new Redis(redis.url, { ...overrides, host: redis.host });
    return client;
  }

  it.each<[string, Provider]>([
    ['an idempotent method', Payouts],
    ['one of a factory', { provide: 'payouts', useFactory: () => new Payouts() }],
    ['a job with catchUpMs', Report],
    ['a class that injects IdempotencyService', Mailer],
    ['a property that injects it', Webhooks],
    [
      'a factory that injects it',
      { provide: 'mailer', inject: [IdempotencyService], useFactory: () => ({}) },
    ],
  ])('fails the boot for %s', async (_, provider) => {
    await expect(boot({}, provider)).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringMatching(NO_FILE),
    });
  });

  it('fails the boot for a job of oncePerTick() with catchUpMs', async () => {
    const inject = [ScheduledJobs, SchedulerRegistry];
    const useFactory = (jobs: ScheduledJobs, registry: SchedulerRegistry) =>
      registry.addCronJob(
        'report',
        new CronJob(
          YEARLY,
          jobs.oncePerTick('report', () => 0, { catchUpMs: 1 }),
        ),
      );
    const imports = [ScheduleModule.forRoot(), DistributedLockModule.forRoot({ store: redis.url })];
    const module = { module: class App {}, imports, providers: [{ provide: 'job', inject, useFactory }] };
    const app = await NestFactory.create(module, { logger: false });
    opened.atEnd(() => app.close());
    await expect(app.init()).rejects.toThrow(NO_FILE);
  });

  it('fails the boot if one master of a cluster lacks it', async () => {
    const cluster = opened.server(await startRedisCluster());
    const store = () => redisStore({ cluster: cluster.addresses });
    for (const { port } of cluster.nodes) {
      await expect(boot({ store })).rejects.toThrow(NO_FILE);
      await redisCommand(port, 'CONFIG', 'SET', 'appendonly', 'yes');
    }
    expect(await pay(store)).toBe(0);
  });

  it('serves an application that only locks, or whose records are elsewhere', async () => {
    const durable = opened.server(await startRedis({ appendOnly: true }));
    const apps = [await boot({}, Invoices), await boot({ idempotency: { store: durable.url } })];
    expect(apps.flatMap(({ logged }) => logged(WARNING))).toEqual([]);
  });

  it('advises the option for the store that has the records', async () => {
    const store = { url: redis.url, requirePersistence: false };
    await expect(boot({ store, idempotency: { store: redis.url } })).rejects.toThrow('idempotency.store');
    await boot({ store, idempotency: { store } });
  });

  it.each([{ requirePersistence: false }, { allowEviction: true }])('is accepted with %j', async (option) => {
    expect(await pay({ url: redis.url, ...option })).toBe(0);
  });

  it.each([
    ['test', 'cache.internal', true],
    ['development', 'cache.internal', true],
    ['', 'localhost', true],
    ['staging', '::1', true],
    ['', 'cache.internal', false],
    ['staging', '10.0.0.1', false],
  ])('with NODE_ENV "%s" and the host %s, is accepted: %s', async (environment, host, isAccepted) => {
    setNodeEnv(environment);
    const client = clientAt(host);
    await client.ping();
    const isRejected = NO_FILE.test(String(await pay(redisStore({ client })).catch(String)));
    expect([isRejected, paid]).toEqual(isAccepted ? [false, [7]] : [true, []]);
  });

  it.each([
    ['has a log of its own, as MemoryDB', /^os:.*/m, 'os:Amazon MemoryDB'],
    ['does not report the setting, as Upstash', /^aof_enabled:.*/m, ''],
  ])('is accepted if it %s', async (_, line, replacement) => {
    const client = clientAt(redis.host);
    jest.spyOn(client, 'info').mockResolvedValue((await client.info()).replace(line, replacement));
    expect(await pay(redisStore({ client }))).toBe(0);
  });

  it('is rejected if it is Dragonfly, which reports no such setting, until the advised option is set', async () => {
    const client = clientAt(redis.host);
    const info = (await client.info()).replace(/^aof_enabled:.*/m, 'dragonfly_version:df-v1.30.0');
    jest.spyOn(client, 'info').mockResolvedValue(info);
    await expect(pay(redisStore({ client }))).rejects.toThrow(/is Dragonfly.*requirePersistence: false/);
    expect(paid).toEqual([]);
    expect(await pay(redisStore({ client, requirePersistence: false }))).toBe(0);
  });

  it('keeps a finished call through a crash, once the commands of the error have run', async () => {
    const { message } = await boot().then(
      () => new Error(),
      (error: Error) => error,
    );
    // A file of its own, because CONFIG REWRITE needs one, and the server's arguments would override it.
    const server = opened.server(await startRedis({ hasConfigFile: true }));
    const commands = message.match(/CONFIG (?:SET \w+ \w+|REWRITE)/g) ?? [];
    expect(commands).toHaveLength(2);
    for (const command of commands) await redisCommand(server.port, 'CONFIG', ...command.split(' ').slice(1));
    await infoHas(server, /aof_enabled:1\s+aof_rewrite_in_progress:0\s+aof_rewrite_scheduled:0/);
    await pay(server.url);
    await server.kill();
    await server.start();
    expect([await pay(server.url), paid]).toEqual([0, [7]]);
  });

  it('keeps a finished call through a crash without a config file, with the arguments of the error', async () => {
    const settings: string[] = [];
    const server = opened.server(await startRedis({ settings }));
    const error = String(await pay(server.url).catch((error: unknown) => error));
    await redisCommand(server.port, 'CONFIG', 'SET', 'appendonly', 'yes');
    await infoHas(server, /aof_enabled:1\s+aof_rewrite_in_progress:0\s+aof_rewrite_scheduled:0/);
    await pay(server.url);
    settings.push(...(/--\w+ \w+/.exec(error)?.[0].split(' ') ?? []));
    await server.kill();
    await server.start();
    expect([await pay(server.url), paid]).toEqual([0, [7]]);
  });

  it('is reported by audit, and by doctor as the store of the records', async () => {
    @Module({ imports: [DistributedLockModule.forRoot({ store: redis.url })], providers: [Payouts] })
    class Shop {}
    expect(await reportOn(Shop)).toMatchObject({ isFine: false, text: expect.stringMatching(NO_FILE) });
    const { url } = opened.server(await startRedis({ appendOnly: true }));
    const doctor = () => runCommand(['doctor', '--idempotency-store', redis.url], url);
    expect(await doctor()).toMatchObject({ code: 1, said: expect.stringMatching(/has appendonly no/) });
    await turnFileOn();
    expect([(await reportOn(Shop)).isFine, (await doctor()).code]).toEqual([true, 0]);
  });

  describe('that has passed once', () => {
    beforeEach(async () => {
      await turnFileOn();
      expect(await pay()).toBe(0);
    });

    it('only warns after an operator has turned it off, even while the server rejects writes', async () => {
      await redisCommand(redis.port, 'CONFIG', 'SET', 'appendonly', 'no');
      expect([await pay(), paid]).toEqual([1, [7]]);
      await redisCommand(redis.port, 'CONFIG', 'SET', 'maxmemory', '1');
      await expect(boot()).resolves.toBeDefined();
    });

    it('only warns after a failover to a replica without it', async () => {
      const replica = opened.server(
        await startRedis({ settings: ['--replicaof', redis.host, `${redis.port}`] }),
      );
      await infoHas(replica, /master_link_status:up/);
      await redis.kill();
      await redisCommand(replica.port, 'REPLICAOF', 'NO', 'ONE');
      expect([await pay(replica.url), paid]).toEqual([1, [7]]);
    });

    it('only warns after a snapshot has been restored', async () => {
      const restored = opened.server(await startRedis());
      await restored.kill();
      await redisCommand(redis.port, 'SAVE');
      copyFileSync(join(redis.folder, 'dump.rdb'), join(restored.folder, 'dump.rdb'));
      await restored.start();
      expect([await pay(restored.url), paid]).toEqual([1, [7]]);
    });
  });
});
