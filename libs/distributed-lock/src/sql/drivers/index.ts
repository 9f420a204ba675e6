export {
  connectionOptions,
  type DatabaseConnectionOptions,
  mysqlTls,
  prefersTls,
} from './connection-options.js';
export { loadDriver } from './load-driver.js';
export { type MysqlDriver, type MysqlSettings, openMysql } from './mysql.js';
export { openPostgres, parserOf, type PgPoolClass, type PgSettings } from './postgres.js';
export {
  type DatabaseAddress,
  databaseAt,
  sqlDatabase,
  type SqlDatabaseOptions,
  type SqlSource,
} from './sql-database.js';
export { settleStatements, type SqliteHandle } from './sqlite-handle.js';
export { openSqlite, requireSqliteFile, type SqliteDriver } from './sqlite.js';
