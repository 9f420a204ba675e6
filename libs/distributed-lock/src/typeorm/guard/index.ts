export { Unfenced, unfenced } from './calls/call-context.js';
export {
  type DataSourceGuard,
  guardDataSource,
  guardedDataSources,
  guardOf,
  type GuardOptions,
  guardsOfLease,
} from './guard-data-source.js';
export { GuardedTransactions } from './guarded-transactions.js';
export { pinnedTransaction } from './pinned-transaction.js';
export { usualIdleLimitMs } from './transactions/idle-transactions.js';
export type { Isolation } from './transactions/transactions.js';
export { RolledBackAtCommitError } from '../../transaction/index.js';
