// Setups of existing applications. Each failed boot names a fix, after which a write needs its lock.
import { type DynamicModule, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, LockService, memoryStore } from 'nestjs-distributed-lock';
import {
  addLockTokenColumn,
  createLockTables,
  DistributedLockTypeOrmModule,
  guardDataSource,
} from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';
import { DataSource, type QueryRunner } from 'typeorm';

import { addBill, bill } from '../guarantees/fences/guard-advice/boot-programs.js';
import { describeOnDatabases, type TestDatabase } from '../support/databases.js';

const Bill = bill({ key: 'bill:<id>' });
const cleanups: (() => Promise<unknown>)[] = [];
let database: TestDatabase;

afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
  await database.stop();
});

async function connect(options: object): Promise<DataSource> {
  const dataSource = await database.connect({ entities: [Bill], ...options });
  cleanups.push(() => dataSource.destroy());
  return dataSource;
}

function providing(dataSource: DataSource, provide: string | typeof DataSource = DataSource): DynamicModule {
  return {
    module: class Database {},
    global: true,
    providers: [{ provide, useFactory: () => dataSource }],
    exports: [provide],
  };
}

async function boot(imports: DynamicModule[], hook?: () => unknown): Promise<LockService> {
  @Module({
    imports: [
      ...imports,
      DistributedLockModule.forRoot({ store: 'memory:', namespace: 'test' }),
      DistributedLockTypeOrmModule.forRoot(),
    ],
  })
  class App {
    onApplicationBootstrap = () => hook?.();
  }
  const app = await NestFactory.createApplicationContext(App, { logger: false, abortOnError: false });
  cleanups.push(() => app.close());
  return app.get(LockService);
}

async function expectGuarded(locks: LockService, { manager }: DataSource): Promise<void> {
  await locks.withLock('bill:1', () => manager.save(Bill, { id: 1, due: 70 }));
  await expect(manager.update(Bill, 1, { due: 0 })).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
  expect(await manager.find(Bill)).toMatchObject([{ due: 70 }]);
}

describeOnDatabases(['sqlite', 'postgres', 'mariadb'], 'guardDataSource() with synchronize', (start) => {
  it.each([true, false])('creates lock_fence, with fenceOnAcquire: %s', async (fenceOnAcquire) => {
    database = await start();
    const dataSource = await connect({ synchronize: true });
    const locks = new LockService({ stores: { default: memoryStore() } });
    cleanups.push(() => locks.close(0));
    guardDataSource(dataSource, locks, { fenceOnAcquire });
    await expectGuarded(locks, dataSource);
  });
});

describeOnDatabases(['postgres'], 'the boot', (start) => {
  beforeEach(async () => void (database = await start()));

  it('tells two unnamed DataSources to take names', async () => {
    const two = async () =>
      [await connect({ synchronize: true }), await connect({ synchronize: true })] as const;
    await expect(boot((await two()).map((one) => providing(one)))).rejects.toThrow(
      /Several modules.*give each a name/,
    );

    const [first, second] = await two();
    const secondGuard = DistributedLockTypeOrmModule.forRoot({ dataSource: 'reports' });
    const locks = await boot([providing(first), providing(second, 'reportsDataSource'), secondGuard]);
    await expectGuarded(locks, first);
    await expectGuarded(locks, second);
  });

  it.each(['lockToken', 'lock_fence'])('says that a hook is too late to create %s', async (missing) => {
    const hasToken = missing !== 'lockToken';
    await connect({ entities: [bill({ key: null, hasToken })], synchronize: true });
    class Fence1700000000000 {
      async up(runner: QueryRunner) {
        await createLockTables(runner);
        if (!hasToken) await addLockTokenColumn(runner, 'bill');
        await addBill(runner);
      }
    }
    const migrations = [Fence1700000000000];
    const late = await connect({ migrations });
    await expect(boot([providing(late)], () => late.runMigrations())).rejects.toThrow(
      new RegExp(`${missing}.*migrationsRun: true.*lifecycle hook`),
    );

    const early = await connect({ migrations, migrationsRun: true });
    await expectGuarded(await boot([providing(early)]), early);
  });

  it('accepts a custom driver that wraps the pool of pg', async () => {
    function Pool(settings: pg.PoolConfig) {
      const pool = new pg.Pool(settings);
      return { connect: pool.connect.bind(pool), end: pool.end.bind(pool), on: pool.on.bind(pool) };
    }
    const dataSource = await connect({ synchronize: true, driver: { Pool } });
    await expectGuarded(await boot([providing(dataSource)]), dataSource);
  });
});
