// The factories that applications call to store locks and idempotency records in the database of a DataSource. The
// stores themselves are in stores/sql.

import type { DataSource } from 'typeorm';

import { withUrl } from '../addresses/index.js';
import { LockConfigInvalidError, type LockStore, readOptions } from '../core/index.js';
import type { IdempotencyStore } from '../idempotency/index.js';
import type { SqlDatabase } from '../sql/index.js';
import { RECORD_TABLE_RULES, recordTableStore } from '../stores/sql/idempotency-table/index.js';
import { LEASE_TABLE_RULES, leaseTableStore } from '../stores/sql/lease-table/index.js';
import { advisoryLockStore, namedLockStore } from '../stores/sql/session-locks/index.js';
import { databaseOf, dialectOf, noteStoreOn } from './database/index.js';
import { GuardedTransactions, guardOf } from './guard/index.js';

/** Options of {@link typeormStore}. */
export interface TypeOrmStoreOptions {
  /**
   * Supplies the settings for the store's own connections. It is neither used nor closed, and need not be
   * initialised.
   */
  readonly dataSource: DataSource;
  /** The table of leases and tokens, created by `createLockTables()`. Default `lock_lease`. */
  readonly table?: string;
  /** The connection limit per process. Default 4. */
  readonly poolSize?: number;
}

/**
 * Stores locks in a table of your database: PostgreSQL, MariaDB, MySQL, or a SQLite file that all processes of
 * one machine share.
 *
 * It has connections of its own, and its statements autocommit. So it takes no connection of your pool, and a
 * rollback of your transactions does not undo a lock. Only the clock of the database counts. The row of a key
 * that is unused for a day is eventually purged.
 *
 * On SQLite, renewals have to wait for your transactions. If one of them writes for longer than the ttl,
 * leases are lost.
 *
 * @example
 * DistributedLockModule.forRootAsync({
 *   inject: [DataSource],
 *   useFactory: (dataSource: DataSource) => ({ store: typeormStore({ dataSource }) }),
 * });
 *
 * @throws {LockConfigInvalidError} the database is not supported or in memory, or the name of the table is not usable
 */
export function typeormStore(given: TypeOrmStoreOptions): LockStore {
  const options = readOptions('typeormStore()', given, {
    dataSource: 'any',
    ...LEASE_TABLE_RULES,
  });
  const store = leaseTableStore(storeDatabaseOf(options.dataSource), options);
  return withUrl(store, urlOfTable(options.dataSource, given.table));
}

/** Options of {@link typeormIdempotencyStore}. */
export interface TypeOrmIdempotencyStoreOptions {
  /**
   * The store copies the settings of this DataSource for its own connections, and never closes it.
   *
   * If you use `@Idempotent({ transactional: true })`, those calls run on the DataSource itself. It must then be
   * initialised, and guarded by `DistributedLockTypeOrmModule` or `guardDataSource()`.
   */
  readonly dataSource: DataSource;
  /** The table created by `createIdempotencyTable(dataSource)`. Default `idempotency_record`. */
  readonly table?: string;
  /** The connection limit per process. SQLite always uses one. Default 4. */
  readonly poolSize?: number;
}

/**
 * Stores idempotency records in a table of your database: PostgreSQL, MySQL, MariaDB, or a SQLite file that
 * all processes of one machine share.
 *
 * It has connections of its own, and its statements autocommit. So a duplicate is detected at once, and takes
 * no connection of your pool while it waits. Only the clock of the database counts. Expired rows stay until
 * they are purged.
 *
 * It takes one statement to claim a call, and one to complete it. A replay takes one, and two on MySQL and
 * MariaDB.
 *
 * @example
 * DistributedLockModule.forRootAsync({
 *   inject: [DataSource],
 *   useFactory: (dataSource: DataSource) => ({
 *     store: process.env.LOCK_STORE,
 *     idempotency: { store: typeormIdempotencyStore({ dataSource }) },
 *   }),
 * });
 *
 * @throws {LockConfigInvalidError} the database is not supported or in memory, or the name of the table is not usable
 */
export function typeormIdempotencyStore(given: TypeOrmIdempotencyStoreOptions): IdempotencyStore {
  const options = readOptions('typeormIdempotencyStore()', given, {
    dataSource: 'any',
    ...RECORD_TABLE_RULES,
  });
  const { dataSource, table, poolSize } = options;
  const store = recordTableStore(storeDatabaseOf(dataSource), {
    table,
    poolSize,
    transactions: (statements) => new GuardedTransactions(dataSource, statements, () => guardOf(dataSource)),
  });
  return withUrl(store, urlOfTable(dataSource, given.table));
}

/** @throws {LockConfigInvalidError} the DataSource is declared read-only */
function storeDatabaseOf(dataSource: DataSource): SqlDatabase {
  const database = databaseOf(dataSource);
  noteStoreOn(dataSource);
  return database;
}

/** Undefined for a table of another name or in another schema, which a URL cannot express. */
function urlOfTable({ options }: DataSource, table: string | undefined): string | undefined {
  if (table !== undefined) return undefined;
  if (options.type === 'better-sqlite3') return `sqlite:${options.database}`;
  if (options.type !== 'postgres' && options.type !== 'mysql' && options.type !== 'mariadb') return undefined;
  if (options.type === 'postgres' && options.schema) return undefined;
  const { url, host, port, username = '', password, database } = options.replication?.master ?? options;
  if (url || !host || !database) return url;
  const login = encodeURIComponent(username) + (password ? ':***' : '');
  const scheme = options.type === 'postgres' ? 'postgres' : 'mysql';
  return `${scheme}://${login && `${login}@`}${host}${port ? `:${port}` : ''}/${encodeURIComponent(database)}`;
}

const SESSION_LOCK_RULES = { dataSource: 'any', table: LEASE_TABLE_RULES.table } as const;

/** Options of {@link postgresAdvisoryStore}. */
export interface PostgresAdvisoryStoreOptions {
  /**
   * Supplies the settings for the store's own connections. It is neither used nor closed, and need not be
   * initialised.
   */
  readonly dataSource: DataSource;
  /** The table of leases and tokens, created by `createLockTables()`. Default `lock_lease`. */
  readonly table?: string;
}

/**
 * Keeps locks as advisory locks of PostgreSQL (`pg_advisory_lock`), next to a row with lease and token in the
 * table of `typeormStore()`. Processes with either store exclude each other.
 *
 * Waiting calls are woken by NOTIFY, and `pg_locks` shows who has what. All locks
 * of a process share one connection that the store opens.
 *
 * If the connection breaks, the key stays taken until its lease expires, because the holder may still be
 * running. The holder takes the lock again on its next connection. If a holder is stopped for longer than its
 * lease, the next owner ends its connection. For that, both have to log in as the same role.
 *
 * It needs a direct connection to the primary. Poolers are rejected, also in session mode. Other programs can
 * request the same lock only by its number, 64 bits of a digest.
 *
 * @example
 * DistributedLockModule.forRootAsync({
 *   inject: [DataSource],
 *   useFactory: (dataSource: DataSource) => ({ store: postgresAdvisoryStore({ dataSource }) }),
 * });
 *
 * @throws {LockConfigInvalidError} the database is not PostgreSQL, or the name of the table is not usable
 */
export function postgresAdvisoryStore(given: PostgresAdvisoryStoreOptions): LockStore {
  const options = readOptions('postgresAdvisoryStore()', given, SESSION_LOCK_RULES);
  const { dataSource, table } = options;
  if (dialectOf(dataSource) !== 'postgres') {
    throw new LockConfigInvalidError(
      `postgresAdvisoryStore() needs a DataSource of type "postgres", not "${dataSource.options.type}". Use typeormStore().`,
    );
  }
  return advisoryLockStore(storeDatabaseOf(dataSource), table);
}

/** Options of {@link mysqlNamedLockStore}. */
export interface MysqlNamedLockStoreOptions {
  /**
   * Supplies the settings for the store's own connections. It is neither used nor closed, and need not be
   * initialised.
   */
  readonly dataSource: DataSource;
  /** The table of leases and tokens, created by `createLockTables()`. Default `lock_lease`. */
  readonly table?: string;
}

/**
 * Keeps locks as named locks of MariaDB or MySQL (`GET_LOCK`), next to a row with lease and token in the
 * table of `typeormStore()`. Processes with either store exclude each other.
 *
 * All locks of a process share one connection that the store opens. Up to four more wait for locks that
 * others have.
 *
 * If the connection breaks, the key stays taken until its lease expires, because the holder may still be
 * running. The holder takes the lock again on its next connection. If a holder is stopped for longer than its
 * lease, the next owner ends its connection. For that, both have to log in as the same user.
 *
 * It needs a direct connection to the primary. A proxy that shares connections is rejected. So are Galera and
 * groups with several primaries, where each node has locks of its own. It needs MariaDB 10.0.2, MySQL 5.7, or
 * newer.
 *
 * @example
 * DistributedLockModule.forRootAsync({
 *   inject: [DataSource],
 *   useFactory: (dataSource: DataSource) => ({ store: mysqlNamedLockStore({ dataSource }) }),
 * });
 *
 * @throws {LockConfigInvalidError} the database is neither MariaDB nor MySQL, or the name of the table is not usable
 */
export function mysqlNamedLockStore(given: MysqlNamedLockStoreOptions): LockStore {
  const options = readOptions('mysqlNamedLockStore()', given, SESSION_LOCK_RULES);
  const { dataSource, table } = options;
  if (dialectOf(dataSource) !== 'mysql') {
    throw new LockConfigInvalidError(
      `mysqlNamedLockStore() needs a DataSource of type "mariadb" or "mysql", not "${dataSource.options.type}". Use typeormStore().`,
    );
  }
  return namedLockStore(storeDatabaseOf(dataSource), table);
}
