// Runs the code of docs/start/patterns.md, hand-made and ported, on two replicas.

import { ConflictException, Logger, type INestApplicationContext, type Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { Redis } from 'ioredis';
import {
  DistributedLockModule,
  LockService,
  memoryStore,
  storesAt,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { DataSource, type QueryRunner } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import {
  describeWithServers,
  startProxy,
  startRedis,
  type RedisServer,
  type TcpProxy,
} from '../../support/servers/index.js';
import { exportsOf } from '../idempotency/payments/recipe-files.js';
import * as handMade from './hand-made-locks.js';

const programs = async () => ({
  ...handMade,
  ...(await exportsOf('docs/start/patterns.md')),
  ...(await exportsOf('docs/production/stores.md', (code) => (code.includes('failOpen') ? code : ''))),
});
const SETTINGS = { namespace: 'shop-test' } as const;

/** Stands for the reader's work. Each run stays inside until the test calls `finish()`. */
class Work {
  runs = 0;
  overlaps = 0;
  #inside = 0;
  readonly #end = deferred();

  readonly run = async () => {
    this.runs += 1;
    if (this.#inside++ > 0) this.overlaps += 1;
    await this.#end.promise;
    this.#inside -= 1;
    return 'result';
  };

  started(runs = 1) {
    return until(`${runs} runs have started`, () => this.runs >= runs);
  }

  finish() {
    this.#end.resolve();
  }
}

let page: Awaited<ReturnType<typeof exportsOf>>;
let work: Work;
const apps: INestApplicationContext[] = [];
const closeApps = () => Promise.all(apps.splice(0).map((app) => app.close()));
const isWaiting = (app: INestApplicationContext) => app.get(LockService).overview().waiting.length > 0;
const twice = <T>(make: () => Promise<T>) => Promise.all([make(), make()]);

beforeAll(() => Logger.overrideLogger(false));
beforeEach(() => void (work = new Work()));
afterEach(async () => {
  work.finish();
  await closeApps();
  jest.restoreAllMocks();
});

async function boot(options: DistributedLockOptions, providers: Type[] = [], redis?: Redis) {
  const app = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ ...SETTINGS, ...options })],
    providers: [
      ...providers,
      { provide: Redis, useFactory: () => redis ?? null },
      { provide: page.RedisLock, useFactory: () => new page.RedisLock(redis) },
    ],
  }).compile();
  app.useLogger(false);
  apps.push(app);
  for (const provider of providers) app.get(provider).work = work.run;
  return app.init();
}

describeWithServers(['redis'], 'the patterns, on two replicas', () => {
  let server: RedisServer;
  let redis: Redis;
  let tryLock: jest.SpyInstance;
  const environment = () => ({ ...process.env, LOCK_STORE: server.url, LOCK_NAMESPACE: 'shop-test' });

  beforeAll(async () => {
    server = await startRedis();
    redis = new Redis(server.url);
    jest.replaceProperty(process, 'env', environment());
    page = await programs();
  });
  beforeEach(async () => {
    jest.replaceProperty(process, 'env', environment());
    tryLock = jest.spyOn(page.RedisLock.prototype, 'tryLock');
    await redis.flushall();
  });
  afterAll(async () => {
    await redis.quit();
    await server.stop();
  });

  async function replica(name: string) {
    if (name.startsWith('Old'))
      return Object.assign(new page[name](new page.RedisLock(redis), redis), { work: work.run });
    return (await boot({ store: server.url }, [page[name]], redis)).get(page[name]);
  }

  /** Lets the first run end once a second call has either met the lock or got past it. */
  async function contend(first: () => Promise<unknown>, second: () => Promise<unknown>) {
    const running = first();
    await work.started();
    const calls = Promise.all([running, second()]);
    await until(
      'the second call waits or runs',
      () => work.runs > 1 || tryLock.mock.calls.length > 2 || apps.some(isWaiting),
    );
    work.finish();
    return calls;
  }

  it.each([
    ['OldWallets', 'OldWallets', 0],
    ['Wallets', 'Wallets', 0],
    ['OldWallets', 'Wallets', 1],
    ['OldWallets', 'WalletsWithBothLocks', 0],
    ['WalletsWithBothLocks', 'OldWallets', 0],
    ['WalletsWithBothLocks', 'Wallets', 0],
    ['Wallets', 'WalletsWithBothLocks', 0],
  ])('%s beside %s runs both calls, with %i overlaps', async (one, other, overlaps) => {
    const [a, b] = [await replica(one), await replica(other)];
    await contend(
      () => a.charge('42'),
      () => b.charge('42'),
    );
    expect(work).toMatchObject({ runs: 2, overlaps });
  });

  it.each(['OldMailboxes', 'Mailboxes'])('%s skips a call only while another runs', async (name) => {
    const [a, b] = await twice(() => replica(name));
    const first = a.sync('42');
    await work.started();
    await Promise.all([a.sync('42'), b.sync('42')]);
    work.finish();
    await first;
    expect(work.runs).toBe(1);
    await b.sync('42');
    expect(work.runs).toBe(2);
  });

  it.each([
    ['OldAlerts', 'alert:42'],
    ['Alerts', 'lock:{shop-test:alert:42}:owner'],
  ])('%s keeps its cooldown after a failure and a restart', async (name, key) => {
    const [a, b] = await twice(() => replica(name));
    a.work = () => work.run().then(() => Promise.reject(new Error('no mail')));
    work.finish();
    await expect(a.notify('42')).rejects.toThrow('no mail');
    await b.notify('42');
    await closeApps();
    const restarted = await replica(name);
    await restarted.notify('42');
    expect(work.runs).toBe(1);
    await redis.pexpire(key, 0);
    await restarted.notify('42');
    expect(work.runs).toBe(2);
  });

  it.each(['OldEvents', 'Events'])('%s runs again after a failure, but not after a success', async (name) => {
    const [a, b] = await twice(() => replica(name));
    a.work = () => work.run().then(() => Promise.reject(new ConflictException()));
    work.finish();
    await expect(a.handle('42')).rejects.toThrow(ConflictException);
    await b.handle('42');
    await Promise.all([a.handle('42'), b.handle('42')]);
    expect(work.runs).toBe(2);
  });

  it.each(['OldRates', 'Rates'])('%s computes a missing value once', async (name) => {
    const [a, b] = await twice(() => replica(name));
    expect(
      await contend(
        () => a.get('USD'),
        () => b.get('USD'),
      ),
    ).toEqual(['result', 'result']);
    expect(work.runs).toBe(1);
  });

  it.each([
    ['oldSeed', () => page.oldSeed(new page.RedisLock(redis), work.run), { message: 'Already running' }],
    ['seed', () => page.seed(work.run), { code: 'LOCK_TIMEOUT' }],
  ])('%s rejects a second script while the first runs', async (_, seed, error) => {
    const first = seed();
    await work.started();
    await expect(seed()).rejects.toMatchObject(error);
    work.finish();
    await first;
    await seed();
    expect(work).toMatchObject({ runs: 2, overlaps: 0 });
  });

  it.each([
    ['oldRepair', 'OldWallets'],
    ['repair', 'Wallets'],
  ])('%s shares the lock of %s, also for an id that is escaped', async (repair, name) => {
    const wallets = await replica(name);
    await contend(
      () => page[repair]('a@b.c', work.run),
      () => wallets.charge('a@b.c'),
    );
    expect(work).toMatchObject({ runs: 2, overlaps: 0 });
  });

  describe('without the store', () => {
    let proxy: TcpProxy;
    const url = () => `redis://127.0.0.1:${proxy.port}`;
    const locks = async () => (await boot({ store: url() })).get(LockService);

    beforeEach(async () => void (proxy = await startProxy(server.port)));
    afterEach(() => proxy.stop());

    it.each([
      ['oldFailOpen', async (client: Redis) => new page.RedisLock(client)],
      ['failOpen', locks],
    ])('%s excludes a second call, but runs both in an outage', async (name, create) => {
      const client = new Redis(url(), { retryStrategy: () => null }).on('error', () => undefined);
      const [a, b] = await twice(() => create(client));
      const first = page[name](a, 'thumbnail', work.run);
      await work.started();
      await expect(page[name](b, 'thumbnail', work.run)).rejects.toThrow(/Busy|still held/);
      proxy.cut();
      const second = page[name](b, 'thumbnail', work.run);
      await work.started(2);
      work.finish();
      expect(await Promise.all([first, second])).toEqual(['result', 'result']);
      expect(work).toMatchObject({ runs: 2, overlaps: 1 });
    });

    it('runs concurrent calls of one process', async () => {
      const service = await locks();
      proxy.cut();
      work.finish();
      await twice(() => page.failOpen(service, 'thumbnail', work.run));
      expect(work.runs).toBe(2);
    });

    it('still finds a lock busy that its own process took before the outage', async () => {
      const service = await locks();
      const first = page.failOpen(service, 'thumbnail', work.run);
      await work.started();
      proxy.cut();
      const second = page.failOpen(service, 'thumbnail', async () => 'ran');
      await expect(second).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
      work.finish();
      expect(await first).toBe('result');
    });

    it('does not repeat work whose nested lock meets the outage', async () => {
      const service = await locks();
      work.finish();
      const call = page.failOpen(service, 'thumbnail', async () => {
        await work.run();
        proxy.cut();
        await service.tryAcquire('nested', { outageWaitMs: 0 });
      });
      await expect(call).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
      expect(work.runs).toBe(1);
    });

    it('returns the result of work that has lost its lock', async () => {
      const call = page.failOpen(await locks(), 'thumbnail', work.run);
      await work.started();
      await redis.flushall();
      work.finish();
      expect([await call, work.runs]).toEqual(['result', 1]);
    });

    it('starts an own LockService during the outage, and locks afterwards', async () => {
      proxy.cut();
      const service = new LockService({ ...SETTINGS, stores: { default: (await storesAt(url())).locks } });
      const isLocked = () =>
        page.failOpen(service, 'thumbnail', () => redis.exists('lock:{shop-test:thumbnail}:owner'));
      try {
        expect(await isLocked()).toBe(0);
        await proxy.heal();
        await until('the work runs under its lock', isLocked);
      } finally {
        await service.close();
      }
    });

    it('completes a call whose lock cannot be released', async () => {
      const mailboxes = (await boot({ store: url() }, [page.Mailboxes])).get(page.Mailboxes);
      const call = mailboxes.sync('42');
      await work.started();
      proxy.cut();
      work.finish();
      await call;
      expect([work.runs, await redis.exists('lock:{shop-test:sync:42}:owner')]).toEqual([1, 1]);
    });

    it('throws instead of skipping', async () => {
      const mailboxes = (await boot({ store: url(), defaults: { outageWaitMs: 100 } }, [page.Mailboxes])).get(
        page.Mailboxes,
      );
      proxy.cut();
      await expect(mailboxes.sync('42')).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    });
  });
});

describe('the patterns, as time passes', () => {
  let clock: ManualClock;

  async function replicas(name: string, options: DistributedLockOptions = {}) {
    page ??= await programs();
    clock = new ManualClock(Date.now());
    const store = memoryStore({ clock });
    return twice(async () => (await boot({ clock, store, ...options }, [page[name]])).get(page[name]));
  }

  it('runs a cooldown six times in six minutes', async () => {
    const [a, b] = await replicas('Alerts');
    work.finish();
    for (let call = 0; call < 36; call++) {
      await Promise.all([a.notify('42'), b.notify('42')]);
      await clock.advance(10_001);
    }
    expect(work.runs).toBe(6);
  });

  it('rejects a call in the last second of a cooldown, instead of waiting for its end', async () => {
    const [a, b] = await replicas('LoginCodes');
    work.finish();
    await a.send('42');
    await clock.advance(59_000);
    const statuses = Promise.all(
      [a, b].map((codes) => codes.send('42').catch((error: { status: number }) => error.status)),
    );
    await clock.advance(5_000);
    expect([await statuses, work.runs]).toEqual([[429, 429], 1]);
    await b.send('42');
    expect(work.runs).toBe(2);
  });

  it.each([
    ['renews the lock of slow work', {}, 1, undefined],
    ['keeps a fixed expiry with maxHoldMs', { maxHoldMs: 30_000 }, 2, 'LEASE_LOST'],
  ])('%s', async (_, defaults, runs, code) => {
    const [a, b] = await replicas('Mailboxes', { defaults });
    const first = a.sync('42').catch((error: { code: string }) => error.code);
    await work.started();
    await clock.advance(31_000);
    b.work = async () => void work.run();
    await b.sync('42');
    work.finish();
    expect([work.runs, await first]).toEqual([runs, code]);
  });
});

describeOnDatabases(['postgres'], 'migrations at boot, in an empty production database', (start) => {
  let database: TestDatabase;

  class Products1700000000000 {
    async up(runner: QueryRunner) {
      await work.run();
      await createLockTables(runner);
      await runner.query(`CREATE TABLE product (id int PRIMARY KEY, stock int, status text,
        "lastSoldAt" timestamp, "lockToken" bigint NOT NULL DEFAULT 0)`);
    }
  }

  beforeEach(async () => void (database = await start()));
  afterEach(() => closeApps().then(() => database.stop()));

  it.each(['oldMigrate', 'migrate'])('%s migrates once, and both replicas start', async (name) => {
    page ??= await programs();
    const { Product } = await exportsOf('docs/fencing/early-reads.md');
    jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'production' });
    const connect = () => database.connect({ entities: [Product], migrations: [Products1700000000000] });
    const booted = twice(async () => {
      const app = await Test.createTestingModule({
        imports: [
          {
            module: class Database {},
            global: true,
            providers: [{ provide: DataSource, useFactory: connect }],
            exports: [DataSource],
          },
          DistributedLockModule.forRoot({ ...SETTINGS, store: { url: database.place, createTables: true } }),
          DistributedLockTypeOrmModule.forRoot(),
        ],
      }).compile();
      apps.push(app);
      await page[name](app);
      await app.init();
      return app.get(DataSource).manager.count(Product);
    });
    const observer = await database.connect();
    const isBlocked = async () =>
      (
        await observer.query(
          `SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'`,
        )
      ).length > 0;
    await Promise.race([booted, work.started()]);
    await until(
      'the other replica waits or runs',
      async () => work.runs > 1 || apps.some(isWaiting) || isBlocked(),
    );
    work.finish();
    expect(await booted).toEqual([0, 0]);
    expect(work.runs).toBe(1);
  });
});
