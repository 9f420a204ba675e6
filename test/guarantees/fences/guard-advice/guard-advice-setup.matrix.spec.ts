// The guard's advice on DataSources, sessions and lock stores. After the fix, a paused owner must not overwrite its successor.
import { Global, Module } from '@nestjs/common';
import { DistributedLockModule, LockService, type LockStore } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule, guardDataSource, typeormStore } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { type Owner, type Owners, withOwners } from '../../../support/owners.js';
import { Applications } from '../../checks/application.js';
import { addBill, bill, expectFenced, migration, sql } from './boot-programs.js';
import { apart } from '../early-reads/contention.js';

const Bill = bill();
const apps = new Applications();

interface Setup {
  readonly advice: string;
  readonly dialect?: TestDatabase['dialect'];
  /** Runs once, before the first replica starts. */
  prepare?(owners: Owners): Promise<unknown>;
  /** Runs once, before the replicas with the advised fix start. */
  migrate?(owners: Owners): Promise<unknown>;
  replica(owners: Owners, isFixed: boolean): Promise<Owner>;
}

const plainReplica = (owners: Owners) => owners.add({ plain: true });

function replicaWith(locks: LockService, dataSource: DataSource): Owner {
  apps.later(() => locks.close(0).then(() => dataSource.isInitialized && dataSource.destroy()));
  return {
    locks,
    dataSource,
    events: [],
    repository: (entity) => dataSource.getRepository(entity),
    stop: async () => undefined,
  };
}

const charge = ({ locks, dataSource }: Owner) =>
  apart(() => locks.withLock('bill:1', () => dataSource.manager.increment(Bill, { id: 1 }, 'due', 1)));

const DATA_SOURCES: Setup[] = [
  {
    advice: 'is not initialised; await dataSource.initialize() first',
    async replica(owners, isFixed) {
      const owner = await plainReplica(owners);
      await owner.dataSource.destroy();
      if (isFixed) await owner.dataSource.initialize();
      guardDataSource(owner.dataSource, owner.locks);
      return owner;
    },
  },
  {
    advice: 'guard it once',
    async replica(owners, isFixed) {
      const owner = await owners.add();
      if (!isFixed) guardDataSource(owner.dataSource, owner.locks);
      return owner;
    },
  },
  {
    advice: 'is not ready. Await dataSource.initialize() first',
    async replica(owners, isFixed) {
      const owner = await owners.add();
      await owner.dataSource.destroy();
      const ready = owner.dataSource.initialize();
      if (isFixed) await ready;
      await owner.dataSource.query('SELECT 1').finally(() => ready);
      return owner;
    },
  },
  {
    advice: 'was wrapped after it was guarded. Create a new one',
    async replica(owners, isFixed) {
      const owner = await owners.add();
      const { driver } = owner.dataSource;
      driver.createQueryRunner = driver.createQueryRunner.bind(driver);
      await owner.dataSource.destroy();
      return isFixed ? owners.add() : owner.dataSource.initialize().then(() => owner);
    },
  },
  {
    advice: 'would see another database. Use a file',
    replica: (owners, isFixed) => owners.add({}, isFixed ? {} : { database: ':memory:' }),
  },
  ...(
    [
      ['sqljs', 'use a file with type "better-sqlite3"'],
      ['mssql', 'use one of type "postgres", "mysql", "mariadb" or "better-sqlite3"'],
    ] as const
  ).map(([type, advice]): Setup => ({
    advice,
    async replica(owners, isFixed) {
      const owner = await plainReplica(owners);
      // Fake the database type, because its driver is not installed here. That works because the guard rejects an
      // unsupported type by its name, before it uses the driver.
      if (!isFixed) Object.assign(owner.dataSource.options, { type });
      guardDataSource(owner.dataSource, owner.locks);
      return owner;
    },
  })),
  {
    advice: 'forRoot({ tenant: () => … })',
    async replica(owners, isFixed) {
      const { dataSource } = await plainReplica(owners);
      const tenant = isFixed ? () => 'red' : undefined;
      const locks = new LockService({ stores: { default: owners.store }, tenant });
      const owner = replicaWith(locks, dataSource);
      guardDataSource(dataSource, locks, { tenant: 'red' });
      return owner;
    },
  },
  ...["replication: { defaultMode: 'master' }", "go to the primary already, set replicaReads: 'allow'"].map(
    (advice, fix): Setup => ({
      advice,
      dialect: 'postgres',
      replica(owners, isFixed) {
        const master = { url: owners.database.place };
        const defaultMode = isFixed && fix === 0 ? 'master' : undefined;
        return owners.add(isFixed && fix === 1 ? { replicaReads: 'allow' } : {}, {
          url: undefined,
          replication: { master, slaves: [master], defaultMode },
        });
      },
    }),
  ),
];

/**
 * A Nest application that provides a DataSource under the injection token `token`. It imports the guard's module once
 * for each entry of `guarded`.
 */
async function application(
  owners: Owners,
  token: string | typeof DataSource,
  guarded: readonly (string | undefined)[],
) {
  const { dataSource } = await plainReplica(owners);
  const providers = [{ provide: token, useValue: dataSource }];
  // The only DataSource of an application would be guarded without any module.
  const other = token === DataSource ? 'reports' : DataSource;
  providers.push({ provide: other, useValue: await owners.database.connect() });
  @Global()
  @Module({ providers, exports: providers })
  class Data {}
  const root = DistributedLockModule.forRoot({ store: () => owners.store });
  const guards = guarded.map((name) => DistributedLockTypeOrmModule.forRoot({ dataSource: name }));
  const app = await apps.boot({ imports: [Data, root, ...guards] });
  return replicaWith(app.get(LockService), dataSource);
}

const MODULES: Setup[] = [
  {
    advice: 'Write DistributedLockTypeOrmModule.forRoot() in the imports of the root module',
    replica: (owners, isFixed) => application(owners, DataSource, isFixed ? [undefined] : []),
  },
  {
    advice: "Write DistributedLockTypeOrmModule.forRoot({ dataSource: 'bills' })",
    replica: (owners, isFixed) =>
      application(owners, 'billsDataSource', isFixed ? [undefined, 'bills'] : [undefined]),
  },
];

const SESSIONS = ['Add STRICT_TRANS_TABLES', 'Leave STRICT_TRANS_TABLES in sql_mode'].map(
  (advice, fix): Setup => ({
    advice,
    dialect: 'mysql',
    async replica(owners, isFixed) {
      const owner = await owners.add({}, { poolSize: 1 });
      // The guard checks `sql_mode` at the first lock, which gives the advice "Add …". To get the advice "Leave …"
      // instead, take a lock before `sql_mode` changes.
      if (fix === 1) await charge(owner);
      await owner.dataSource.query(
        `SET SESSION sql_mode = 'NO_ZERO_DATE${isFixed ? ',STRICT_TRANS_TABLES' : ''}'`,
      );
      return owner;
    },
  }),
);

async function replicaOn(owners: Owners, store: LockStore): Promise<Owner> {
  const { dataSource } = await plainReplica(owners);
  const owner = replicaWith(new LockService({ stores: { default: store } }), dataSource);
  guardDataSource(dataSource, owner.locks);
  return owner;
}
const inDatabase = (owners: Owners) =>
  replicaOn(owners, typeormStore({ dataSource: owners.database.source() }));

const STORES: Setup[] = [
  {
    advice: 'give all processes the same store',
    prepare: (owners) => owners.add().then(charge),
    replica: (owners, isFixed) => (isFixed ? owners.add() : inDatabase(owners)),
  },
  {
    advice: 'docs/production/moving.md#move-to-another-store',
    prepare: (owners) => inDatabase(owners).then(charge),
    migrate: (owners) =>
      migration(
        owners,
        sql("UPDATE lock_fence SET store_id = 'memory:default' WHERE store_id = 'sqlite:default'"),
      ),
    replica: (owners) => owners.add(),
  },
];

const SETUPS = [...DATA_SOURCES, ...MODULES, ...SESSIONS, ...STORES];

afterEach(() => apps.close());

describeOnDatabases(
  ['sqlite', 'postgres', 'mariadb'],
  'the advice of the guard on its setup',
  (start, dialect) => {
    it.each(SETUPS.filter((one) => (one.dialect ?? 'sqlite') === dialect))(
      'is safe: $advice',
      ({ advice, prepare, migrate, replica }) =>
        withOwners(
          start,
          async (owners) => {
            await migration(owners, addBill);
            await prepare?.(owners);
            await expect(replica(owners, false).then(charge)).rejects.toThrow(advice);
            await migrate?.(owners);
            await expectFenced(owners, Bill, () => replica(owners, true));
            await apps.close();
          },
          [Bill],
        ),
    );
  },
);
