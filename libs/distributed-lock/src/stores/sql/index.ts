export {
  type Dialect,
  type SqlDatabase,
  sqlDatabase,
  type SqlDatabaseOptions,
  type SqlSource,
} from '../../sql/index.js';
export {
  createLockTablesSql,
  dropLockTablesSql,
  type LockTablesSqlOptions,
  sqlIdempotencyStore,
  type SqlIdempotencyStoreOptions,
  sqlStore,
  type SqlStoreOptions,
} from './setup/index.js';
