export {
  type BatchCall,
  type BatchRow,
  chain,
  type Operation,
  type Change,
  changesOf,
} from './batch-call.js';
export { BatchQueue, type QueuedCall } from './batch-queue.js';
export { Batcher, RENEWALS_PER_BATCH } from './batcher.js';
export { derivedTable, type MysqlOperation } from './mysql-batches.js';
export { matchItems, type PostgresOperation } from './postgres-batches.js';
export { chainingStores, changesAfterClaim } from './claim-changes.js';
