export { CallSite, CAPTURES_PER_PLACE } from './call-site.js';
export {
  type Hazard,
  isQueryTimeout,
  isServerRejection,
  isSessionError,
  LOCK_FIRST,
  OLD_SNAPSHOT,
  RELEASED_EARLY,
  requireLevel,
  RolledBackAtCommitError,
  SessionEndedError,
  unsafeWrite,
} from './errors.js';
export { driverCode } from './driver-code.js';
export {
  claimNotes,
  type ClaimStore,
  type ClaimWrite,
  type FenceRow,
  isNewestToken,
  ownerRejection,
  type PinnedToken,
  PURGED_FENCE_HINT,
  requireFromThePast,
  staleTokenError,
  staleWriteEvent,
  type StoredClaim,
  TableClaims,
  TenantKeys,
  voidTransaction,
} from './fence/index.js';
export { collectUntracked, markTracked } from './handles/index.js';
export type { Effect, SavepointCommand } from './statement.js';
export { IdempotentCall, tieRecords } from './idempotent-call.js';
export { SessionWatch, type WatchedConnection } from './session-watch.js';
export { type SnapshotProbe, Transaction } from './transaction.js';
export { heldHere, isUnfenced, requireReason, unfenced } from './unfenced.js';
export { isPgPool, tolerateEndedSessions } from './pg-pools.js';
