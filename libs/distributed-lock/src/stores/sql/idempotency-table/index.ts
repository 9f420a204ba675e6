export {
  DEFAULT_IDEMPOTENCY_TABLE,
  idempotencyTableSql,
  journalTableOf,
  RECORD_TABLE_RULES,
  RecordTableStore,
  recordTableStore,
} from './sql-idempotency-store.js';
export type { RecordStatements } from './records.js';
export { type Claim, type RecordTransaction, SqlRecordTransactions } from './record-transactions.js';
export { SqlCommitMarkers } from './commit-markers.js';
