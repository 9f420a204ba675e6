/* A lock or record that would end inside a transaction of nestjs-cls or typeorm-transactional is rejected, unless the library tracks it. */
import { type DynamicModule, Global, Module } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { ClsPluginTransactional, NoOpTransactionalAdapter, TransactionHost } from '@nestjs-cls/transactional';
import { TransactionalAdapterTypeOrm } from '@nestjs-cls/transactional-adapter-typeorm';
import { ClsModule } from 'nestjs-cls';
import { DistributedLockModule, IdempotencyService, LockService } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';
import {
  addTransactionalDataSource,
  deleteDataSourceByName,
  initializeTransactionalContext,
  runInTransaction,
  StorageDriver,
} from 'typeorm-transactional';

import { describeOnDatabases } from '../../support/databases.js';

type Work = () => Promise<unknown>;
type InTransaction = (work: Work) => Promise<unknown>;

const nothing = (): Promise<void> => Promise.resolve();
const cleanups: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

const rejection = (text: RegExp) => ({
  code: 'LOCK_INSIDE_TRANSACTION',
  outcome: 'not-started',
  message: expect.stringMatching(text),
});

async function startApplication(...imports: DynamicModule[]) {
  const logged: string[] = [];
  const warn = (message: string): number => logged.push(message);
  const module = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: 'memory:' }), ...imports],
  })
    .setLogger({ log: () => undefined, warn, error: warn })
    .compile();
  cleanups.push(() => module.close());
  await module.init();
  const locks = module.get(LockService);
  return {
    locks,
    idempotency: module.get(IdempotencyService),
    inCls: (work: Work) => module.get(TransactionHost).withTransaction(work),
    warnings: () => logged.filter((text) => text.startsWith('[TRANSACTION_UNPROTECTED]')),
  };
}

const clsWith = (adapter: ConstructorParameters<typeof ClsPluginTransactional>[0]['adapter']) =>
  ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] });

describe('a transaction of nestjs-cls with an adapter of its own', () => {
  const start = () =>
    startApplication(clsWith(new NoOpTransactionalAdapter({ tx: {}, disableWarning: true })));

  it('rejects a lock, with the fix', async () => {
    const { locks, inCls } = await start();
    await expect(inCls(() => locks.withLock('account:1', nothing))).rejects.toMatchObject(
      rejection(/Lock "account:1" .*nestjs-cls.*FencedTransactionalAdapter/),
    );
  });

  it('rejects an idempotent call', async () => {
    const { idempotency, inCls } = await start();
    await expect(inCls(() => idempotency.runOnce('credit:1', {}, nothing))).rejects.toMatchObject(
      rejection(/Idempotent call "credit:1"/),
    );
  });

  it('is reported for a lock that was acquired before it', async () => {
    const { locks, inCls, warnings } = await start();
    const lease = await locks.acquire('account:1');
    await inCls(() => lease.release());
    expect(warnings()).toHaveLength(1);
  });

  it('is not reported if it ends first', async () => {
    const { locks, idempotency, inCls, warnings } = await start();
    await locks.withLock('account:1', () => idempotency.runOnce('credit:1', {}, () => inCls(nothing)));
    const lease = await inCls(() => locks.acquire('account:1'));
    await (lease as Awaited<ReturnType<LockService['acquire']>>).release();
    expect(warnings()).toEqual([]);
  });

  it('does not reject a permit, a reentrant call, or a lock that may outlast it', async () => {
    const { locks, inCls, warnings } = await start();
    await inCls(() => locks.withLock('exports', { permits: 2 }, nothing));
    await locks.withLock('account:1', (lease) =>
      inCls(() => locks.withLock('account:1', { lease }, nothing)),
    );
    const lease = await inCls(() => locks.acquire('account:1'));
    await (lease as Awaited<ReturnType<LockService['acquire']>>).release();
    expect(warnings()).toEqual([]);
  });
});

describeOnDatabases(['postgres'], 'a TypeORM transaction', (startDatabase) => {
  @Global()
  @Module({})
  class DataSourceModule {}

  async function start(library: string, { isProvider = true, hasGuard = false }) {
    const database = await startDatabase();
    const dataSource = await database.connect();
    cleanups.push(
      () => database.stop(),
      () => dataSource.destroy(),
    );
    const imports: DynamicModule[] = [];
    const providers = [{ provide: DataSource, useValue: dataSource }];
    if (isProvider) imports.push({ module: DataSourceModule, providers, exports: [DataSource] });
    if (hasGuard) imports.push(DistributedLockTypeOrmModule.forRoot());
    if (library === 'nestjs-cls')
      imports.push(clsWith(new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource })));
    else {
      initializeTransactionalContext({ storageDriver: StorageDriver.ASYNC_LOCAL_STORAGE });
      addTransactionalDataSource(dataSource);
      cleanups.push(() => deleteDataSourceByName('default'));
    }
    const application = await startApplication(...imports);
    const inTransaction: InTransaction = library === 'nestjs-cls' ? application.inCls : runInTransaction;
    return { ...application, inTransaction };
  }

  it.each([
    ['nestjs-cls', true],
    ['typeorm-transactional', true],
    ['typeorm-transactional', false],
  ])('of %s rejects a lock without the guard (DataSource is a provider: %s)', async (library, isProvider) => {
    const { locks, inTransaction, warnings } = await start(library, { isProvider });
    await locks.withLock('account:1', () => inTransaction(nothing));
    expect(warnings()).toEqual([]);
    await expect(inTransaction(() => locks.withLock('account:2', nothing))).rejects.toMatchObject(
      rejection(new RegExp(`Lock "account:2" .*${library}.*DistributedLockTypeOrmModule`)),
    );
  });

  it.each(['nestjs-cls', 'typeorm-transactional'])(
    'of %s is neither reported nor rejected with the guard',
    async (library) => {
      const { locks, idempotency, inTransaction, warnings } = await start(library, { hasGuard: true });
      await inTransaction(() =>
        locks.withLock('account:1', () => idempotency.runOnce('credit:1', {}, nothing)),
      );
      expect(warnings()).toEqual([]);
    },
  );
});
