// Adapts a DataSource to `SqlDatabase`, so that the stores and the fence can open their own pools with its driver and
// settings.

import type { DataSource, DataSourceOptions } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';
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
 * @throws {LockConfigInvalidError} the database is not supported, is in memory, or would not get the TLS that its URL requires
 */
export function databaseOf(dataSource: DataSource): SqlDatabase {
  requireSharedDatabase(dataSource);
  requireTlsOfUrl(dataSource);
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

/** TypeORM drops the parameters of a MySQL URL, and we cannot change the application's pool. */
function requireTlsOfUrl({ driver, options }: DataSource): void {
  if (options.type !== 'mysql' && options.type !== 'mariadb') return;
  const { replication } = options;
  for (const server of replication ? [replication.master, ...replication.slaves] : [options]) {
    const { url = '' } = server;
    const settings = mysqlSettings(driver as unknown as LoadedDriver, options, server);
    if (prefersTls(url) || hasTlsSetting(settings) || !mysqlTls(url)) continue;
    throw new LockConfigInvalidError(
      'The URL of a MySQL DataSource requires TLS, but TypeORM ignores its parameters, and would send your data in clear. ' +
        "Write new DataSource({ ...connectionOptions(url), entities }), with connectionOptions from 'nestjs-distributed-lock/typeorm'. " +
        'Or set the option ssl of the DataSource.',
    );
  }
}

function mysqlPool(driver: LoadedDriver, options: MysqlOptions, size: number): Promise<SqlPool> {
  const primary = options.replication?.master ?? options;
  const { url = '' } = primary;
  const settings = mysqlSettings(driver, options, primary);
  const ssl = hasTlsSetting(settings) ? undefined : mysqlTls(url);
  return openMysql(driver.mysql, { ...settings, ...(ssl && { ssl }) }, size, prefersTls(url));
}

function mysqlSettings(
  driver: LoadedDriver,
  options: MysqlOptions,
  server: { readonly ssl?: unknown },
): MysqlSettings {
  return driver.createConnectionOptions({ ...options, ssl: server.ssl ?? (options.ssl as unknown) }, server);
}

function hasTlsSetting(settings: MysqlSettings): boolean {
  return (settings['ssl'] ?? settings['uri']) !== undefined;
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
