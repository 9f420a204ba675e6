export type { Backend, Breach } from './model/backend.js';
export { driverCode } from './model/driver-code.js';
export {
  type Hazard,
  isQueryTimeout,
  isServerRejection,
  isSessionError,
  LOCK_FIRST,
  OLD_SNAPSHOT,
  requireLevel,
  RolledBackAtCommitError,
  SessionEndedError,
} from './model/errors.js';
export { InnerWork, LOST_BEFORE_COMMIT } from './model/inner-work.js';
export type { FenceRow, PinnedToken } from './model/pinned-token.js';
export {
  assertHeld,
  includesToken,
  inheritedTokens,
  interrupts,
  isNeeded,
  isRunning,
  neededLeases,
  tokensOfCall,
  type TransactionTokens,
  transactionTokensOf,
  watchExecution,
  watchLocks,
  withOuterLocksLast,
} from './model/pins.js';
export { resumeRulesOf } from './model/resume.js';
export { acquireOrResume, RetainedLocks, type RunInContext } from './model/retained-locks.js';
export { type Rules, TRANSACTION_RULES } from './model/rules.js';
export type { Effect, SavepointCommand } from './model/statement.js';
export type { OuterTransaction, TransactionOutcome } from './model/transaction-end.js';
export { type SnapshotProbe, Transaction } from './model/transaction.js';
export { OpenTransactions, type TransactionTracker } from './open-transactions.js';
export { isPgPool, tolerateEndedSessions } from './sessions/pg-pools.js';
export { SessionWatch, type WatchedConnection } from './sessions/session-watch.js';
export { type AmbientSource, AmbientTransactions } from './untracked/ambient-transactions.js';
export { markTracked } from './untracked/handles.js';
export type { UntrackedCall } from './untracked/untracked-transactions.js';
