// Runs the generated stale-commit programs in the `@Transactional()` of nestjs-cls and of typeorm-transactional.
import { Transactional as ClsTransactional, TransactionHost } from '@nestjs-cls/transactional';
import { TransactionalAdapterTypeOrm } from '@nestjs-cls/transactional-adapter-typeorm';
import type { DataSource, EntityManager } from 'typeorm';
import {
  addTransactionalDataSource,
  deleteDataSourceByName,
  initializeTransactionalContext,
  IsolationLevel,
  StorageDriver,
  Transactional,
} from 'typeorm-transactional';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import type { Unit, Work } from './programs.js';
import { testStaleCommits } from './suite.js';

const PROGRAMS = Number(process.env['PROGRAMS'] ?? 25);

interface Library {
  readonly decorator: MethodDecorator;
  /** The manager of the current transaction. */
  readonly manager: () => EntityManager;
}

/** Registers a DataSource with each library. A transaction outside the lock needs READ COMMITTED. */
const LIBRARIES: Readonly<Record<string, (dataSource: DataSource, name: string) => Library>> = {
  'typeorm-transactional': (dataSource, name) => {
    addTransactionalDataSource({ dataSource, name });
    names.push(name);
    return {
      decorator: Transactional({ connectionName: name, isolationLevel: IsolationLevel.READ_COMMITTED }),
      manager: () => dataSource.manager,
    };
  },
  'nestjs-cls': (dataSource, connectionName) => {
    const adapter = new TransactionalAdapterTypeOrm({ dataSourceToken: 'unused' });
    const host = new TransactionHost<TransactionalAdapterTypeOrm>({
      ...adapter.optionsFactory(dataSource),
      connectionName,
      enableTransactionProxy: false,
      defaultTxOptions: { isolationLevel: 'READ COMMITTED' },
    });
    return { decorator: ClsTransactional(connectionName), manager: () => host.tx };
  },
};

const names: string[] = [];
let connections = 0;

const libraries = new WeakMap<DataSource, Library>();

/** As in an application, each DataSource is registered before it is guarded. */
function registering(database: TestDatabase, register: (typeof LIBRARIES)[string]): TestDatabase {
  return {
    ...database,
    async connect(options) {
      const dataSource = await database.connect(options);
      libraries.set(dataSource, register(dataSource, `connection ${(connections += 1)}`));
      return dataSource;
    },
  };
}

function inTransaction(db: DataSource, work: Work): Promise<unknown> {
  const { decorator, manager } = libraries.get(db) as Library;
  class Payments {
    @decorator
    pay(): Promise<unknown> {
      return work(manager());
    }
  }
  return new Payments().pay();
}

const UNITS: Readonly<Record<string, Unit>> = {
  'the lock first': (db, withLock, work) => withLock(() => inTransaction(db, work)),
  'the transaction first': (db, withLock, work) =>
    inTransaction(db, (manager) => withLock(() => work(manager), manager)),
};

beforeAll(() => void initializeTransactionalContext({ storageDriver: StorageDriver.ASYNC_LOCAL_STORAGE }));
afterAll(() => names.forEach(deleteDataSourceByName));

for (const [library, register] of Object.entries(LIBRARIES))
  describeOnDatabases(
    ['postgres', 'mariadb'],
    `Generated programs in the @Transactional() of ${library}`,
    (start) => testStaleCommits(async () => registering(await start(), register), PROGRAMS, UNITS),
  );
