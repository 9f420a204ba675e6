export {
  type Hazard,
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
export type { FenceRow, PinOwner } from './fence/owner.js';
export {
  isNewestToken,
  ownerRejection,
  requireFromThePast,
  staleTokenError,
  voidTransaction,
} from './fence/rejections.js';
export { staleWriteEvent } from './fence/stale-write-event.js';
export { TenantKeys } from './fence/tenant-keys.js';
export { collectUntracked, markTracked } from './handles/index.js';
export type { Effect, SavepointCommand } from './statement.js';
export { IdempotentCall, tieRecords } from './idempotent-call.js';
export { SessionWatch, type WatchedConnection } from './session-watch.js';
export { type SnapshotProbe, Transaction } from './transaction.js';
