export { driverCode } from './model/driver-code.js';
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
} from './model/errors.js';
export { OpenCall, tieRecords } from './model/open-call.js';
export type { FenceRow, PinnedToken } from './model/pinned-token.js';
export {
  acquireOrResume,
  type Candidate,
  isProvisional,
  type PendingCall,
  type ResumeRules,
  RetainedLocks,
  type RunInContext,
} from './model/retained-locks.js';
export type { Effect, SavepointCommand } from './model/statement.js';
export type { OuterTransaction, TransactionOutcome } from './model/transaction-end.js';
export { type SnapshotProbe, Transaction } from './model/transaction.js';
export { OpenTransactions, type TransactionTracker } from './open-transactions.js';
export { isPgPool, tolerateEndedSessions } from './sessions/pg-pools.js';
export { SessionWatch, type WatchedConnection } from './sessions/session-watch.js';
export { type AmbientSource, AmbientTransactions } from './untracked/ambient-transactions.js';
export { collectUntracked, markTracked } from './untracked/handles.js';
export { useTransactionFinder } from './untracked/transaction-finder.js';
export type { UntrackedCall } from './untracked/untracked-transactions.js';
