export { Unfenced, unfenced } from './calls/call-context.js';
export {
  type DataSourceGuard,
  guardByDefault,
  guardDataSource,
  guardedDataSources,
  guardOf,
  guardsOfLease,
} from './guard-data-source.js';
export type { GuardOptions } from './guard-options.js';
export { GuardedTransactions } from './guarded-transactions.js';
export { pinnedTransaction } from './pinned-transaction.js';
export { readOnlyGuardOf } from './read-only-guard.js';
export { usualIdleLimitMs } from './transactions/idle-transactions.js';
export type { Isolation } from './transactions/transactions.js';
export { RolledBackAtCommitError } from '../../transaction/index.js';
