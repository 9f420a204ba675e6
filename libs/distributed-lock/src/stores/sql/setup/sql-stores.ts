// The public factories of the SQL stores, for applications that do not use TypeORM. They validate the options and
// choose the implementation.

import { LockConfigInvalidError, type LockStore, readOptions } from '../../../core/index.js';
import type { IdempotencyStore } from '../../../idempotency/index.js';
import { type SqlDatabase, sqlDatabase, type SqlSource } from '../../../sql/index.js';
import { RECORD_TABLE_RULES, recordTableStore } from '../idempotency-table/index.js';
import { LEASE_TABLE_RULES, leaseTableStore } from '../lease-table/index.js';
import { advisoryLockStore, namedLockStore } from '../session-locks/index.js';

/** Options of {@link sqlStore}. */
export interface SqlStoreOptions {
  /**
   * A URL, your pool of `pg` or `mysql2`, or the result of `sqlDatabase()`.
   *
   * The store copies the settings of a pool, and opens its own connections. It neither uses nor closes your pool.
   */
  readonly database: SqlSource;
  /** The table of leases and tokens. Default `lock_lease`. */
  readonly table?: string;
  /** The connection limit per process. It does not apply to SQLite or session locks. Default 4. */
  readonly poolSize?: number;
  /**
   * Also takes an advisory lock (PostgreSQL) or a named lock (MySQL) for each key, so that the lock shows in the
   * server's own views. This needs a direct connection to the primary, without a pooler such as PgBouncer. Default:
   * true for `postgres+advisory:` and `mysql+getlock:` URLs, otherwise false.
   */
  readonly sessionLocks?: boolean;
}

/**
 * Stores locks in a table of PostgreSQL, MySQL, MariaDB or SQLite, and needs only the driver. It opens connections of its own.
 * Processes with this store and with `typeormStore()` exclude each other.
 *
 * @example
 * DistributedLockModule.forRoot({ store: sqlStore({ database: 'postgres://billing@db/billing' }) });
 *
 * @throws {LockConfigInvalidError} the database is not supported or in memory, or the name of the table is not usable
 */
export function sqlStore(options: SqlStoreOptions): LockStore {
  const { database, ...rest } = readOptions('sqlStore()', options, {
    database: 'any',
    ...LEASE_TABLE_RULES,
    sessionLocks: 'flag',
  });
  return lockStoreIn(sqlDatabase(database), rest);
}

export function lockStoreIn(
  database: SqlDatabase,
  { table, poolSize, sessionLocks = database.sessionLocks }: Omit<SqlStoreOptions, 'database'> = {},
): LockStore {
  if (!sessionLocks) return leaseTableStore(database, { table, poolSize });
  if (database.dialect === 'postgres') return advisoryLockStore(database, table);
  if (database.dialect === 'mysql') return namedLockStore(database, table);
  throw new LockConfigInvalidError('SQLite has no session locks. Omit the option sessionLocks.');
}

/** Options of {@link sqlIdempotencyStore}. */
export interface SqlIdempotencyStoreOptions {
  /** A URL, your pool, or `sqlDatabase()`, as in `sqlStore()`. */
  readonly database: SqlSource;
  /** The table of records. Default `idempotency_record`. */
  readonly table?: string;
  /** The connection limit per process. SQLite always uses one. Default 4. */
  readonly poolSize?: number;
}

/**
 * Stores idempotency records in a table of PostgreSQL, MySQL, MariaDB or SQLite, and needs only the driver. It opens
 * connections of its own, and shares its records with `typeormIdempotencyStore()`.
 *
 * @example
 * const store = sqlIdempotencyStore({ database: 'postgres://billing@db/billing' });
 * DistributedLockModule.forRoot({ store: process.env.LOCK_STORE, idempotency: { store } });
 *
 * @throws {LockConfigInvalidError} the database is not supported or in memory, or the name of the table is not usable
 */
export function sqlIdempotencyStore(options: SqlIdempotencyStoreOptions): IdempotencyStore {
  const { database, table, poolSize } = readOptions('sqlIdempotencyStore()', options, {
    database: 'any',
    ...RECORD_TABLE_RULES,
  });
  return recordTableStore(sqlDatabase(database), { table, poolSize });
}
