export type { AmbientSource, AmbientTransactions } from './ambient-transactions.js';
export { AsyncContext, contextChain, runOutside } from './async-context.js';
export { Backoff, backoffMs, jittered, type BackoffPolicy } from './backoff.js';
export { nextMoment, readInstant, systemClock, type Clock, type Instant, type Timer } from './clock.js';
export {
  beginHandOver,
  contextLeases,
  currentLease,
  handedOverToken,
  handedOverTokens,
  leasesAround,
  requireLease,
  requireToken,
  withHandedOver,
  type HandedOverToken,
  type OpenHandOver,
} from './context.js';
export {
  didNotRun,
  FencedOutError,
  hasCode,
  isLockError,
  LeaseLostError,
  LeaseUncertainError,
  LockConfigInvalidError,
  LockError,
  LockInsideTransactionError,
  LockKeyInvalidError,
  LockNotHeldError,
  LockTimeoutError,
  OutsideTransactionError,
  ShuttingDownError,
  StaleTokenError,
  StoreUnavailableError,
  TokenInvalidError,
  TokenRequiredError,
  UnfencedWriteError,
  type UncertaintyReason,
  type LockErrorCode,
  type LockErrorDetails,
  type LockHolder,
  type LossReason,
  type Outcome,
} from './errors.js';
export {
  LockEventHub,
  tellQuietly,
  type LockEvent,
  type LockEventListener,
  type LockEventDetails,
  type LockSubject,
} from './events.js';
export type { Fence, Fences, TokenCheck, TokenOrigin } from './fence.js';
export { escapePattern } from './escape-pattern.js';
export { globalSlot } from './global-slots.js';
export { contextWasKept, isContextKept, keepContext } from './keep-context.js';
export { KeySpace, type KeySpaceOptions } from './key-space.js';
export {
  keyPartText,
  matchKey,
  parseKeyTemplate,
  renderKey,
  type KeyPart,
  type KeyTemplate,
  type Placeholder,
} from './key-template.js';
export { canonicalText, spellingsOf } from './key-text.js';
export {
  exactKey,
  isList,
  isLockKey,
  labelledKey,
  lockKey,
  property,
  type KeyInput,
  type KeysInput,
  type LabelledKey,
  type LockKey,
} from './keys.js';
export { isLive, LeaseLife, reliableMs, type LeaseOwner, type LeaseState } from './lease-life.js';
export type { ReleaseResult } from './hold.js';
export { Lease, type LocksTogether } from './lease.js';
export {
  LeaderElection,
  SHORT_TERM_MS,
  type LeaderOptions,
  type LeaderStatus,
  type LeaderWork,
} from './leader-election.js';
export { LockService, type LockServiceOptions, type WithLockOptions } from './lock-service.js';
export {
  LOCK_DEFAULT_RULES,
  LOCK_RULES,
  type LockDefaults,
  type LockOptions,
  type LockStores,
  type StoreName,
} from './options.js';
export { numberRules, requireDurationMs } from './number-rules.js';
export { newOwnerId, nextTurn, requireFromApplication, sha256, types } from './platform.js';
export { convertOptions, readOptions, unquoted, type OptionRules } from './read-options.js';
export { Releases } from './releases.js';
export { Renewals } from './renewals.js';
export { leasesOn, MANY_KEYS, oncePerList } from './lease-lists.js';
export { ByOwner, nameOfOwner, type LockClaimer } from './by-owner.js';
export { heldSince, NativeTokens, requireTokenOffset } from './native-tokens.js';
export { nameIn, ownerName } from './owner-name.js';
export type {
  Busy,
  Claim,
  Grant,
  Holder,
  KeyWatch,
  LockStore,
  PostedReport,
  ProcessRegistry,
  ProcessReport,
  ReleaseAnswer,
  ReleaseRequest,
  RenewalAnswer,
  WaitQueueChange,
  WaitQueueState,
} from './store.js';
export { ownStore, remakable } from './store-instances.js';
export { keepListening, ReleaseSubscription, type SubscriberConnection } from './release-subscription.js';
export { Waiters } from './waiters.js';
export { isTick, findUnfinishedTicks, runOncePerTick, TickQueue, type Tick } from './ticks.js';
export { ConcurrencyLimit, TurnQueue } from './concurrency-limit.js';
export { markUnsent, wasUnsent } from './unsent.js';
export {
  commandTimeoutMs,
  isSilent,
  NoAnswer,
  pause,
  retryBusyAfterMs,
  unlessAnswered,
  Wait,
  withDeadline,
  withinTime,
  type CommandOptions,
  type WaitEnd,
  type WaitLimit,
} from './wait.js';
export { WarnOnce, warnOnce } from './warn-once.js';
export { warnDeprecated } from './deprecation.js';
export { connectionFailure, rootCauseMessage, sanitizedError } from './connection-errors.js';
export type { CommitHook, OuterTransaction, TransactionOutcome } from './fence.js';
export type { LockRequest } from './acquire-policy.js';
export type { Hold } from './lease.js';
export {
  type Candidate,
  isIdle,
  isProvisional,
  type PendingCall,
  RESUMABLE,
  resume,
  type ResumeRules,
  RetainedLocks,
} from './retained-locks.js';
export { ERROR_TRAILERS, errorFieldsOf } from './remote-errors.js';
export { currentRequest, runInRequest, type RequestScope } from './request-scope.js';
export { currentExecution, Execution } from './execution.js';
export { Lifecycle, shuttingDown } from './lifecycle.js';
export { startsWithOneCall } from './delegation.js';
export { Body, errorOfStartedWork, isCoveredByRecord, markOutcomeUnknown } from './outcomes.js';
export { namedTenant } from './scope.js';
export { probeLock, tryEachMember } from './probe.js';
export { openStore } from './open-store.js';
export { fromPrintable, printable } from './printable.js';
export type { Doubt, LockBoard, LockHappening, LockPlace, TokenInQuestion } from './deprecated.js';
export { findHeld } from '../inspection/key-lookup.js';
export { readableKey } from '../inspection/readable-keys.js';
export { describeDuration, shellCommand } from '../inspection/format.js';
export { heldSeconds, longestHeldFirst, longHoldMs } from '../inspection/holders.js';
export type {
  ForcedRelease,
  ForcedReleaseAnswer,
  HeldLock,
  ListOptions,
  LockLocation,
  LockOverview,
  LockStatus,
  ClusterSnapshot,
  WaitingCalls,
} from '../inspection/types.js';
export {
  grantName,
  type StaleWrite,
  type RecentActivity,
  type RecentSums,
  type ForceReleasedLock,
} from '../inspection/recent-activity.js';
