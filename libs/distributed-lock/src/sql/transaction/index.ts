export {
  type Hazard,
  isServerRejection,
  isSessionError,
  LOCK_FIRST,
  OLD_SNAPSHOT,
  RELEASED_EARLY,
  SessionEndedError,
  unsafeWrite,
} from './errors.js';
export type { Effect } from '../index.js';
export { IdempotentCall, tieRecords } from './idempotent-call.js';
export { SessionWatch, type WatchedConnection } from './session-watch.js';
export { type Server, Transaction } from './transaction.js';
