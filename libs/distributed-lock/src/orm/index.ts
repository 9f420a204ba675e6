export { RolledBackAtCommitError, SessionEndedError } from '../transaction/index.js';
export type { TransactionAdapter } from './adapter.js';
export {
  FencedTransactionalAdapter,
  type FencedTransactionalAdapterOptions,
  type FencedTransactionalOptions,
} from './cls-adapter.js';
export {
  drizzleAdapter,
  type DrizzleTransaction,
  knexAdapter,
  kyselyAdapter,
  mikroOrmAdapter,
  mysql2Adapter,
  pgAdapter,
  prismaAdapter,
  sequelizeAdapter,
} from './adapters/index.js';
export {
  type DatabaseTransactionOptions,
  FencedDatabase,
  type FencedDatabaseOptions,
} from './fenced-database.js';
export { removeWriteTriggerSql, type WriteTriggerOptions } from '../sql/write-trigger/index.js';
export { installWriteTriggerSql } from './write-trigger.js';
