export { liveClaims } from './claim-rows.js';
export { evictHolder } from './eviction.js';
export { FenceRows } from './fence-rows.js';
export { FENCE_TABLE, fenceTable, fenceTableSql } from './fence-table.js';
export {
  DatabaseFence,
  FENCED_TRANSACTIONS,
  FENCE_POOL_SIZE_RULE,
  type ProtectedData,
} from './database-fence.js';
export { IDLE_LIMIT_RULE, idleLimitFor, maxIdleMs, runPinned, USUAL_IDLE_LIMIT_MS } from './pinning.js';
export { OldReadCheck } from './old-read-check.js';
export { oldReadRisks, type RiskSearch } from './old-read-risks.js';
export { passRows } from './pass-rows.js';
export type { PoolLoad } from './raise-gathering.js';
export {
  advisoryMarks,
  KEYS_IN_NAME,
  markedNameSql,
  markStatement,
  MOST_MARKED_KEYS,
  nameMark,
  hasNameMark,
  replacedName,
} from './session-marks.js';
export { SERVER_TRANSACTION, type ServerTransaction, StaleSessions } from './stale-sessions.js';
export type { StatementCancellation } from './statement-cancellation.js';
