// A queue job outlasts the grace period, and Nest goes on waiting for it.

import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';

import * as Bull from '@nestjs/bull';
import { BullModule, Processor, WorkerHost } from '@nestjs/bullmq';
import { Module, type ModuleMetadata } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import BullQueue from 'bull';
import { Queue } from 'bullmq';
import { Redis } from 'ioredis';
import { MongoClient, type ClientSession } from 'mongodb';
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  memoryStore,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { sqlDatabase, sqlStore } from 'nestjs-distributed-lock/sql';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { DistributedLockTypeOrmModule, FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Pool, type PoolClient } from 'pg';
import { DataSource, Entity, PrimaryColumn } from 'typeorm';

import { testedVersions } from '../../../../scripts/tested-versions.mjs';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  startMongoReplicaSet,
  startPostgres,
  startRedis,
  type TestServer,
} from '../../../support/servers/index.js';
import { gate, untilDraining } from './draining.js';

const GRACE_MS = 600_000;
const REJECTED = { code: 'SHUTTING_DOWN' };
/** `@nestjs/bullmq` 12.0.2 waits for its jobs in `onModuleDestroy`, before the grace period begins. So none outlasts it. */
const BULLMQ_ENDS_JOBS_FIRST = testedVersions('@nestjs/bullmq').at(-1) !== '12.0.0';
const DEFAULT_LIBRARY = BULLMQ_ENDS_JOBS_FIRST ? 'Bull' : 'BullMQ';

@Entity()
@FencedBy('loan:<id>')
class Loan {
  @PrimaryColumn('int') id!: number;
  @LockTokenColumn() lockToken!: number;
}

interface Setup extends DistributedLockOptions, Pick<ModuleMetadata, 'imports' | 'providers'> {
  readonly library?: 'BullMQ' | 'Bull';
  /** The application's `onApplicationShutdown`. It runs before that of the queue library. */
  readonly hook?: () => unknown;
}

describeWithServers(['redis', 'postgres'], 'a queue job that outlasts the grace period', () => {
  let redis: TestServer;
  let queues = 0;
  beforeAll(async () => (redis = await startRedis()));
  afterAll(() => redis.stop());

  async function startJob(job: (locks: LockService) => Promise<unknown>, setup: Setup) {
    const { library = DEFAULT_LIBRARY, hook, imports = [], providers = [], ...options } = setup;
    const name = `answers-${(queues += 1)}`;
    const [begun, graceOver, hooksRun] = [gate(), gate(), gate()];
    let outcome: unknown;
    const work = async () => {
      begun.open();
      await graceOver.opened;
      outcome = await job(locks).catch((error: unknown) => error);
    };
    @Processor(name)
    class OfBullMq extends WorkerHost {
      process() {
        return work();
      }
    }
    @Bull.Processor(name)
    class OfBull {
      @Bull.Process()
      process() {
        return work();
      }
    }
    const connection = { url: redis.url };
    const given = { store: 'memory:', namespace: name } as const;
    const hooks = { onApplicationShutdown: () => (hooksRun.open(), hook?.()) };
    @Module({
      imports: [
        DistributedLockModule.forRoot({ ...given, shutdownGraceMs: GRACE_MS, ...options }),
        ...imports,
        library === 'Bull'
          ? Bull.BullModule.registerQueue({ name, ...connection })
          : BullModule.registerQueue({ name, connection }),
      ],
      providers: [
        library === 'Bull' ? OfBull : OfBullMq,
        { provide: 'hooks', useValue: hooks },
        ...providers,
      ],
    })
    class App {}
    const app = await NestFactory.createApplicationContext(App, { logger: false, abortOnError: false });
    const locks = app.get(LockService);
    const queue = library === 'Bull' ? new BullQueue(name, redis.url) : new Queue(name, { connection });
    await (queue instanceof Queue ? queue.add('answer', {}) : queue.add({}));
    await Promise.all([begun.opened, queue.close()]);
    const closed = app.close();
    const isBeforeDrain = library === 'BullMQ' && BULLMQ_ENDS_JOBS_FIRST;
    if (isBeforeDrain) await until('the worker closes', () => !!app.get(OfBullMq).worker.closing);
    else await untilDraining(app);
    if (options.clock instanceof ManualClock) await options.clock.advance(GRACE_MS);
    if (!isBeforeDrain) await hooksRun.opened;
    /** Lets the job go on, and returns its result or error once the application has closed. */
    return { app, locks, finish: () => (graceOver.open(), closed.then(() => outcome)) };
  }

  const charge = (locks: LockService) => locks.withLock('credits', () => 'charged');

  it.each(['BullMQ', 'Bull'] as const)(
    'takes its locks, and the stores close after it (%s)',
    async (library) => {
      const twice = async (locks: LockService) => [
        await charge(locks),
        await sleep(1_500),
        await charge(locks),
      ];
      const { locks, finish } = await startJob(twice, {
        library,
        store: redis.url,
        clock: new ManualClock(),
      });
      expect(await finish()).toEqual(['charged', undefined, 'charged']);
      await expect(charge(locks)).rejects.toMatchObject(REJECTED);
    },
  );

  it('makes idempotent calls', async () => {
    const { app, finish } = await startJob(() => app.get(IdempotencyService).runOnce('charge', {}, () => 1), {
      store: redis.url,
      clock: new ManualClock(),
    });
    expect(await finish()).toBe(1);
  });

  describe('with a fence', () => {
    const opened = new Opened();
    const keys = ['loan:<id>'];

    /** The pause lets the hooks of the fence run first. */
    const booking = (write: () => Promise<unknown>) => async (locks: LockService) => {
      await sleep(200);
      await locks.withLock('loan:1', write);
      return 'booked';
    };

    it('writes through the TypeORM guard', async () => {
      const { url } = opened.server(await startPostgres());
      const imports = [
        TypeOrmModule.forRoot({ type: 'postgres', url, entities: [Loan], synchronize: true }),
        DistributedLockTypeOrmModule.forRoot(),
      ];
      const write = (): Promise<unknown> => app.get(DataSource).manager.insert(Loan, { id: 1 });
      const { app, finish } = await startJob(booking(write), {
        store: redis.url,
        clock: new ManualClock(),
        imports,
      });
      expect(await finish()).toBe('booked');
    });

    it('writes through FencedDatabase, which closes after it', async () => {
      const pool = new Pool({ connectionString: opened.server(await startPostgres()).url });
      opened.atEnd(() => pool.end());
      const database = sqlDatabase(pool, { createTables: true });
      let db!: FencedDatabase<PoolClient>;
      const useFactory = (locks: LockService) =>
        (db = new FencedDatabase({ adapter: pgAdapter(pool), database, keys, unguardedKeys: keys, locks }));
      const providers = [{ provide: FencedDatabase, inject: [LockService], useFactory }];
      const write = () => db.transaction((tx) => tx.query('CREATE TABLE booked ()'));
      const { finish } = await startJob(booking(write), {
        store: redis.url,
        clock: new ManualClock(),
        providers,
      });
      expect(await finish()).toBe('booked');
      await expect(db.open()).rejects.toThrow('is closed');
    });

    describeWithServers(['mongodb'], 'on MongoDB', () => {
      it('writes through FencedMongoDatabase, which closes after it', async () => {
        const client = new MongoClient(opened.server(await startMongoReplicaSet()).url);
        opened.atEnd(() => client.close());
        let db!: FencedMongoDatabase<ClientSession>;
        const useFactory = (locks: LockService) =>
          (db = new FencedMongoDatabase({ database: client, keys, locks }));
        const providers = [{ provide: FencedMongoDatabase, inject: [LockService], useFactory }];
        const write = () =>
          db.transaction((session) => client.db().collection('loans').insertOne({}, { session }));
        const { finish } = await startJob(booking(write), {
          store: redis.url,
          clock: new ManualClock(),
          providers,
        });
        expect(await finish()).toBe('booked');
        await expect(db.open()).rejects.toThrow('is closed');
      });
    });
  });

  it('takes its lock although a hook has ended the pool from which the store has its settings', async () => {
    const postgres = await startPostgres();
    const pool = new Pool({ connectionString: postgres.url });
    const store = sqlStore({ database: sqlDatabase(pool, { createTables: true }) });
    const { finish } = await startJob(charge, { store, clock: new ManualClock(), hook: () => pool.end() });
    await until('the pool has ended', () => pool.ended);
    expect(await finish().finally(() => postgres.stop())).toBe('charged');
  });

  it("takes its lock on the application's Redis client", async () => {
    const client = new Redis(redis.url);
    const { finish } = await startJob(charge, { store: redisStore({ client }), clock: new ManualClock() });
    expect(await finish().finally(() => client.disconnect())).toBe('charged');
  });

  it('fails without starting if a hook has closed that client, and the shutdown ends', async () => {
    const client = new Redis(redis.url);
    const setup = { store: redisStore({ client }), shutdownGraceMs: 500, hook: () => client.quit() };
    const { finish } = await startJob(charge, setup);
    await until('the client has quit', () => client.status === 'end');
    expect(await finish()).toMatchObject({ outcome: 'not-started' });
  });

  it('finds the stores closed with finishOnShutdown: false', async () => {
    const { finish } = await startJob(charge, { shutdownGraceMs: 200, finishOnShutdown: false });
    expect(await finish()).toMatchObject(REJECTED);
  });

  it.each<[string, (locks: LockService) => Promise<unknown>, object]>([
    [
      "waits for its lock's signal",
      (locks) => locks.withLock('own', ({ signal }) => once(signal, 'abort')),
      { outcome: 'unknown' },
    ],
    ['waits without a limit', (locks) => locks.withLock('taken', { waitMs: Infinity }, () => 1), REJECTED],
    [
      'polls',
      async (locks) => {
        for (;;) await locks.withLock('poll', () => undefined).then(() => sleep(150));
      },
      { code: expect.stringMatching(/SHUTTING_DOWN|LEASE_LOST/) },
    ],
  ])('does not keep the shutdown from ending if it %s', async (_, job, expected) => {
    const store = memoryStore();
    const other = new LockService({ stores: { default: store }, namespace: 'shop' });
    await other.acquire('taken');
    const { finish } = await startJob(job, { store, namespace: 'shop', shutdownGraceMs: 500 });
    expect(await finish().finally(() => other.close(0))).toMatchObject(expected);
  });
});
