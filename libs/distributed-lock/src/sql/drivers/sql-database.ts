// Turns a URL or an application's pool into a `SqlDatabase`, for the SQL stores and `FencedDatabase`.

import { unescape } from 'node:querystring';
import type { ConnectionOptions } from 'node:tls';

import { parseStoreAddress, type StoreAddress } from '../../addresses/index.js';
import { LockConfigInvalidError, readOptions } from '../../core/index.js';
import type { SqlDatabase } from '../connections/connection.js';
import { connectionOptions, prefersTls, withDefaultTlsMode } from './connection-options.js';
import { loadDriver } from './load-driver.js';
import { type MysqlPool, openMysql, openMysqlLike } from './mysql.js';
import { openPostgres, type PgPool, type PgPoolClass } from './postgres.js';
import { openSqlite, requireSqliteFile, type SqliteDriver } from './sqlite.js';
import type { SqliteHandle } from './sqlite-handle.js';

/** A database URL, a pool of `pg` or `mysql2`, a `better-sqlite3` database, or the result of {@link sqlDatabase}. */
export type SqlSource =
  | string
  | SqlDatabase
  | { readonly totalCount: number }
  | { readonly getConnection: unknown }
  | { readonly pragma: unknown };

/** Options of {@link sqlDatabase}. */
export interface SqlDatabaseOptions {
  /** PostgreSQL only: the schema of the tables. Default: `?schema=` in the URL, or else the `search_path`. */
  readonly schema?: string;
  /**
   * Enables TLS for a URL, even if the URL does not ask for it.
   *
   * With a pool it throws, so configure TLS on the pool. It takes the options of `node:tls`: `{ ca }` for a private CA,
   * and `{ cert, key }` for a client certificate. The values are PEM text, not paths. `{}` trusts Node's default CAs.
   */
  readonly tls?: ConnectionOptions;
  /**
   * Creates missing tables at boot. Default: true for a SQLite URL. Otherwise false, so create the tables in a
   * migration.
   */
  readonly createTables?: boolean;
}

export type DatabaseAddress = Extract<StoreAddress, { readonly kind: 'postgres' | 'mysql' | 'sqlite' }>;

/**
 * Describes a database for the SQL stores, without connecting.
 *
 * A pool only supplies its driver, its settings and its listeners for new connections. The stores open connections of their
 * own, so an exhausted pool cannot delay a renewal. Your pool is never used or closed.
 *
 * @example
 * const database = sqlDatabase('postgres://billing@db/billing', { schema: 'locks' });
 *
 * @throws {LockConfigInvalidError} the source is not supported, or an option does not apply to it
 */
export function sqlDatabase(source: SqlSource, options: SqlDatabaseOptions = {}): SqlDatabase {
  const { schema, tls, createTables } = readOptions('sqlDatabase()', options, {
    schema: 'any',
    tls: 'any',
    createTables: 'flag',
  });
  const database =
    typeof source === 'string' ? databaseAt(databaseAddress(source), tls) : databaseLike(source);
  if (schema !== undefined && (typeof schema !== 'string' || schema === ''))
    throw new LockConfigInvalidError('The option schema must be the name of a schema.');
  if (tls && typeof source !== 'string')
    throw new LockConfigInvalidError('The option tls applies to a URL only. Configure TLS on the pool.');
  if (schema !== undefined && database.dialect !== 'postgres')
    throw new LockConfigInvalidError(
      `The option schema applies to PostgreSQL only, not to ${database.dialect}.`,
    );
  return {
    ...database,
    origin: database.origin ?? (typeof source === 'string' ? database : source),
    schema: schema ?? database.schema,
    createsTables: createTables ?? database.createsTables,
  };
}

/** @throws {LockConfigInvalidError} it is not the URL of a SQL database */
function databaseAddress(url: string): DatabaseAddress {
  const address = parseStoreAddress(url);
  if (address.kind === 'postgres' || address.kind === 'mysql' || address.kind === 'sqlite') return address;
  throw new LockConfigInvalidError(`Expected a PostgreSQL, MySQL or SQLite URL, not one of ${address.kind}.`);
}

export function databaseAt(address: DatabaseAddress, tls?: ConnectionOptions): SqlDatabase {
  if (address.kind === 'mysql')
    return { ...mysqlAt(withDefaultTlsMode(address.url), tls), sessionLocks: address.sessionLocks };
  if (address.kind === 'sqlite') {
    requireSqliteFile(address.file);
    return {
      dialect: 'sqlite',
      name: address.file,
      createsTables: true,
      openPool: async () => openSqlite(await loadDriver('sqlite'), address),
    };
  }
  const { url, ssl, extra } = connectionOptions(address.url, tls);
  return {
    dialect: 'postgres',
    schema: address.schema,
    sessionLocks: address.sessionLocks,
    name: new URL(url).pathname.slice(1) || undefined,
    createsTables: false,
    openPool: async (size) =>
      openPostgres((await loadDriver('postgres')).Pool, { connectionString: url, ssl, ...extra }, size),
  };
}

function mysqlAt(url: string, tls: ConnectionOptions | undefined): SqlDatabase {
  const { ssl, socketPath, extra } = connectionOptions(url, tls);
  const { hostname, port, username, password, pathname } = new URL(url);
  const settings = {
    host: hostname.replace(/^\[|\]$/g, ''),
    port: port ? Number(port) : undefined,
    user: decodeURIComponent(username),
    password: decodeURIComponent(password),
    database: unescape(pathname.slice(1)) || undefined,
    ssl,
    socketPath,
    ...extra,
  };
  return {
    dialect: 'mysql',
    name: settings.database,
    createsTables: false,
    openPool: async (size) => openMysql(await loadDriver('mysql'), settings, size, prefersTls(url)),
  };
}

function databaseLike(source: unknown): SqlDatabase {
  if (has<SqlDatabase>(source, 'openPool', 'dialect')) return source;
  if (has<PgPool & { totalCount: number }>(source, 'totalCount', 'options')) return postgresLike(source);
  if (has<SqliteHandle>(source, 'pragma', 'prepare')) return sqliteLike(source);
  // A pool of `mysql2/promise` wraps one with callbacks.
  const pool = has<{ pool: unknown }>(source, 'pool') ? source.pool : source;
  if (has<MysqlPool>(pool, 'getConnection', 'config'))
    return {
      dialect: 'mysql',
      name: pool.config.connectionConfig.database,
      createsTables: false,
      openPool: (size) => openMysqlLike(pool, size),
    };
  throw new LockConfigInvalidError(
    `The database is ${source ? 'not supported' : 'missing'}. Pass a URL, a pool of pg or mysql2 (not a single connection), ` +
      'or a better-sqlite3 database. For a TypeORM DataSource, use nestjs-distributed-lock/typeorm.',
  );
}

function postgresLike(pool: PgPool & { readonly Client?: unknown }): SqlDatabase {
  return {
    dialect: 'postgres',
    name: pool.options.database,
    createsTables: false,
    openPool: (size) => {
      // The password is not enumerable.
      const settings = { ...pool.options, password: pool.options['password'], Client: pool.Client };
      return openPostgres(
        driverClass(pool, 'totalCount') as PgPoolClass,
        settings,
        size,
        pool.listeners('connect'),
      );
    },
  };
}

function sqliteLike(handle: SqliteHandle): SqlDatabase {
  const [{ file }] = handle.prepare('PRAGMA database_list').all() as [{ readonly file: string }];
  requireSqliteFile(file);
  return {
    dialect: 'sqlite',
    name: file,
    createsTables: false,
    openPool: () => openSqlite(driverClass(handle, 'pragma') as SqliteDriver, { file }),
  };
}

/** The base class that defines `member`. A subclass of the application may have any constructor. */
function driverClass(instance: object, member: string): unknown {
  const parent = Reflect.getPrototypeOf(instance);
  return parent && member in parent ? driverClass(parent, member) : instance.constructor;
}

function has<T extends object>(value: unknown, ...names: (keyof T)[]): value is T {
  return typeof value === 'object' && value !== null && names.every((name) => name in value);
}
