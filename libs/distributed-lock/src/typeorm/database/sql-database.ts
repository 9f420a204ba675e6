// Adapts a DataSource to `SqlDatabase`, so that the stores and the fence can open their own pools with its driver and
// settings.

import type { DataSource, DataSourceOptions } from 'typeorm';

import { WarnOnce, warn } from '../../core/index.js';
import {
  type MysqlDriver,
  type MysqlSettings,
  mysqlTls,
  openMysql,
  openPostgres,
  openSqlite,
  type PgPoolClass,
  type PgSettings,
  prefersTls,
  requireSqliteFile,
  type SqliteDriver,
} from '../../sql/drivers/index.js';
import type { SqlDatabase, SqlPool } from '../../sql/index.js';
import { dialectOf, placeOf } from './data-source.js';

type OptionsOf<Type extends DataSourceOptions['type']> = Extract<DataSourceOptions, { readonly type: Type }>;
type MysqlOptions = OptionsOf<'mysql' | 'mariadb'>;
type SqliteOptions = OptionsOf<'better-sqlite3'>;

/** TypeORM's drivers load their package when they are constructed, or take it from the `driver` option. */
interface LoadedDriver {
  readonly postgres: { readonly Pool: PgPoolClass };
  readonly mysql: MysqlDriver;
  readonly sqlite: SqliteDriver;
  createConnectionOptions(options: MysqlOptions, credentials: object): MysqlSettings;
}

/**
 * The database of a DataSource, which only supplies the driver and the settings, and need not be initialised.
 *
 * @throws {LockConfigInvalidError} the database is not supported, or is in memory
 */
export function databaseOf(dataSource: DataSource): SqlDatabase {
  requireSharedDatabase(dataSource);
  return {
    ...placeOf(dataSource),
    origin: dataSource,
    get name() {
      return dataSource.driver.database;
    },
    get createsTables() {
      return Boolean(dataSource.options.synchronize);
    },
    openPool: (size) => openPool(dataSource.driver as unknown as LoadedDriver, dataSource.options, size),
  };
}

/** Checks, without connecting, that a second connection sees the same database. */
export function requireSharedDatabase(dataSource: DataSource): void {
  if (dialectOf(dataSource) === 'sqlite') requireSqliteFile((dataSource.options as SqliteOptions).database);
}

function openPool(driver: LoadedDriver, options: DataSourceOptions, size: number): Promise<SqlPool> {
  switch (options.type) {
    case 'postgres':
      return openPostgres(driver.postgres.Pool, postgresSettings(options), size);
    case 'mysql':
    case 'mariadb':
      return mysqlPool(driver, options, size);
    default:
      return sqlitePool(driver, options as SqliteOptions);
  }
}

function postgresSettings(options: OptionsOf<'postgres'>): PgSettings {
  const { url, host, port, username, password, database, ssl, applicationName } =
    options.replication?.master ?? options;
  return {
    connectionString: url,
    host,
    port,
    user: username,
    password,
    database,
    ssl,
    application_name: applicationName,
    connectionTimeoutMillis: options.connectTimeoutMS,
    ...(options.extra as PgSettings | undefined),
  };
}

const warned = new WarnOnce();

/** TypeORM drops the parameters of a MySQL URL. We honour those about TLS, but cannot change the application's pool. */
function mysqlPool(driver: LoadedDriver, options: MysqlOptions, size: number): Promise<SqlPool> {
  const primary = options.replication?.master ?? options;
  const { url = '' } = primary;
  const settings = driver.createConnectionOptions(
    { ...options, ssl: (primary.ssl ?? options.ssl) as unknown },
    primary,
  );
  const ssl = (settings['ssl'] ?? settings['uri']) === undefined ? mysqlTls(url) : undefined;
  if (ssl && warned.isFirst(options)) {
    warn('MYSQL_TLS_IGNORED');
  }
  return openMysql(driver.mysql, { ...settings, ...(ssl && { ssl }) }, size, prefersTls(url));
}

function sqlitePool(driver: LoadedDriver, options: SqliteOptions): Promise<SqlPool> {
  const { database, readonly = false, fileMustExist = false, nativeBinding = null, key } = options;
  return openSqlite(driver.sqlite, {
    file: database,
    options: { readonly, fileMustExist, nativeBinding },
    prepare: async (handle) => {
      if (key) handle.pragma(`key = ${JSON.stringify(key)}`);
      await options.prepareDatabase?.(handle);
      if (options.enableWAL) handle.pragma('journal_mode = WAL');
    },
  });
}
