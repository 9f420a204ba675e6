import { createHash } from 'node:crypto';

import { memoryIdempotencyStore, type IdempotencyStore, type LockStore } from 'nestjs-distributed-lock';
import {
  createIdempotencyTable,
  createLockTables,
  mysqlNamedLockStore,
  postgresAdvisoryStore,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { databases, type DatabaseKind } from './databases.js';
import {
  describeWithServers,
  mySqlKin,
  startConsul,
  startEtcd,
  startMongoDb,
  startPostgres,
  startRedis,
  startZooKeeper,
  type TestServer,
} from './servers/index.js';
import { databaseAt, idempotencyStoreAt } from './store-places.js';

/** A kind of server that lock stores keep their leases on. It keeps its data when it is killed. */
export interface LockServer {
  readonly kind: 'redis' | 'postgres' | 'mariadb' | 'mysql' | 'mongodb' | 'etcd' | 'zookeeper' | 'consul';
  /** With the lock tables, where the store needs some. */
  start(): Promise<TestServer>;
  /** What `lockStoreAt()` reads, also in child processes. The port may be that of a proxy. */
  place(port: number): string;
}

/** Redlock, sentinels and clusters need several servers, and have tests of their own in `test/stores`. */
export const lockServers: readonly LockServer[] = [
  { kind: 'redis', start: () => startRedis({ appendOnly: true }), place: at('redis://') },
  withTables('postgres', startPostgres, at('postgres://postgres@', '/postgres')),
  ...mySqlKin.map(({ kind, start }) => withTables(kind, start, at(`${kind}://root@`, '/app'))),
  { kind: 'mongodb', start: () => startMongoDb(), place: at('mongodb://', '/app') },
  { kind: 'etcd', start: () => startEtcd(), place: at('http://') },
  { kind: 'zookeeper', start: () => startZooKeeper(), place: at('zookeeper://') },
  { kind: 'consul', start: () => startConsul(), place: at('consul:http://') },
];

/** A database whose own locks a store takes, and what an administrator sees of it. */
export interface SessionLocks extends LockServer {
  readonly title: string;
  dataSource(port: number): DataSource;
  store(dataSource: DataSource): LockStore;
  /** Locks that any session has: all of them, or on MariaDB and MySQL, which have no list, that of key `k`. */
  readonly countLocks: string;
}

export const sessionLocks: readonly SessionLocks[] = lockServers.flatMap((server): SessionLocks[] => {
  const { kind, place } = server;
  if (kind === 'postgres') {
    return [
      {
        ...server,
        title: 'advisory locks of PostgreSQL',
        place: (port) => place(port).replace('postgres:', 'postgres+advisory:'),
        dataSource: (port) => databaseAt(place(port), { poolErrorHandler: () => undefined }), // servers are killed
        store: (dataSource) => postgresAdvisoryStore({ dataSource }),
        countLocks: `SELECT count(*)::int AS n FROM pg_locks WHERE locktype = 'advisory' AND granted`,
      },
    ];
  }
  if (kind !== 'mariadb' && kind !== 'mysql') return [];
  return [
    {
      ...server,
      title: `named locks of ${databases[kind].name}`,
      place: (port) => place(port).replace(`${kind}:`, 'mysql+getlock:'),
      dataSource: (port) => databaseAt(place(port)),
      store: (dataSource) => mysqlNamedLockStore({ dataSource }),
      countLocks: `SELECT IS_USED_LOCK('${namedLock('k')}') IS NOT NULL AS n`,
    },
  ];
});

/** The name of the lock of a key in the database `app`. */
export function namedLock(key: string): string {
  return `ll:${createHash('sha256').update(`app\0lock_lease\0${key}`).digest('hex').slice(0, 60)}`;
}

/** A place that keeps records of idempotent calls, for as long as a test runs. */
export interface RecordPlace {
  /** A store on a connection of its own, as another process would have. */
  connect(): IdempotencyStore;
  /** What `idempotencyStoreAt()` reads in child processes; null for memory. */
  readonly place: string | null;
  stop(): Promise<void>;
}

export type RecordStore = 'memory' | 'redis' | 'mongodb' | DatabaseKind;
type Body = (start: () => Promise<RecordPlace>) => void;

/** Runs the same tests on idempotency stores of these kinds, on real servers. */
export function describeOn(kinds: readonly RecordStore[], title: string, body: Body): void {
  for (const kind of kinds) {
    if (kind === 'memory') describe(`${title}, in memory`, () => body(inMemory));
    else if (kind === 'redis')
      describeWithServers(['redis'], `${title}, on Redis`, () => body(() => onServer(startRedis)));
    else if (kind === 'mongodb')
      describeWithServers([kind], `${title}, on MongoDB`, () => body(() => onServer(startMongoDb)));
    else {
      const { name, servers } = databases[kind];
      describeWithServers(servers, `${title}, on ${name}`, () => body(() => inDatabase(kind)));
    }
  }
}

/** Runs the same tests on every idempotency store. */
export function describeOnEachStore(title: string, body: Body): void {
  describeOn(['memory', 'redis', 'postgres', 'mariadb', 'mysql', 'sqlite', 'mongodb'], title, body);
}

/** Runs the same tests on every idempotency store that several processes can share. */
export function describeOnEachSharedStore(title: string, body: Body): void {
  describeOn(['redis', 'postgres', 'mariadb', 'mysql', 'sqlite', 'mongodb'], title, body);
}

function inMemory(): Promise<RecordPlace> {
  const store = memoryIdempotencyStore({ maxRecords: 100_000 });
  return Promise.resolve({ connect: () => store, place: null, stop: () => Promise.resolve() });
}

async function onServer(start: () => Promise<TestServer>): Promise<RecordPlace> {
  const server = await start();
  const { url } = server;
  return { connect: () => idempotencyStoreAt(url), place: url, stop: () => server.stop() };
}

async function inDatabase(kind: DatabaseKind): Promise<RecordPlace> {
  const database = await databases[kind].start();
  await createIdempotencyTable(database.source());
  await createLockTables(database.source(), { only: 'journal' });
  return {
    connect: () => typeormIdempotencyStore({ dataSource: database.source() }),
    place: database.place,
    stop: () => database.stop(),
  };
}

function at(before: string, after = ''): (port: number) => string {
  return (port) => `${before}127.0.0.1:${port}${after}`;
}

function withTables(
  kind: DatabaseKind & LockServer['kind'],
  startServer: () => Promise<TestServer>,
  place: (port: number) => string,
): LockServer {
  const start = async (): Promise<TestServer> => {
    const server = await startServer();
    await createLockTables(databaseAt(place(server.port)));
    return server;
  };
  return { kind, start, place };
}
