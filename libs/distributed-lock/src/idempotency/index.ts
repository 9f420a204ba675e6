export {
  IdempotencyInProgressError,
  IdempotencyKeyInvalidError,
  IdempotencyKeyReusedError,
  IdempotencyLeaseLostError,
  IdempotencyOutcomeUnknownError,
  IdempotencyResultOmittedError,
} from './idempotency-errors.js';
export {
  besideLockEvents,
  type IdempotencyEvent,
  type IdempotencyHappening,
  type IdempotencyListener,
  type IdempotentCallEvent,
} from './idempotency-events.js';
export { IDEMPOTENCY_DEFAULT_RULES, ISOLATION_LEVELS } from './idempotency-options.js';
export type {
  Attempt,
  CrashHook,
  CrashVerdict,
  FinalErrors,
  IdempotencyDefaults,
  IdempotentWork,
  ResultEncryption,
  RunOnceOptions,
  TransactionalOptions,
} from './idempotency-options.js';
export {
  IdempotencyService,
  type IdempotencyServiceOptions,
  type RecordView,
} from './idempotency-service.js';
export {
  ABSENT,
  claimedFrom,
  nextRecordState,
  sameRequest,
  type ClaimAnswer,
  type Claimed,
  type FinalAnswer,
  type IdempotencyStore,
  type IsolationLevel,
  type OwnedClaim,
  type RecordClaim,
  type RecordEnding,
  type RecordRenewal,
  type RecordState,
  type RecordStep,
  type RecordTransactions,
  type StoredRecord,
  type StoredResult,
} from './idempotency-store.js';
export type { PurgeOptions } from './purging.js';
export { fingerprintOf, fingerprintOfRequest, type IdempotentCall } from './record-identity.js';
export { FinalAnswers, UnkeptResult } from './results.js';
export {
  knownClassesOf,
  type EntitySource,
  type KnownClasses,
  type NamedSource,
} from './result-classes/index.js';
export {
  fromTypedJson,
  isLong,
  isReturnable,
  toTypedJson,
  type ResultClass,
  type ResultClasses,
} from './typed-json.js';
export { withRespelledIds } from './id-spellings.js';
export {
  attemptForAccessor,
  currentAttempt,
  IdempotencyReentrantError,
  SelfDeadlockError,
  warnOfContextAccessor,
} from './deprecated.js';
export type {
  ClaimAndAcquireResponse,
  PairableStore,
  PairedStores,
  RecordCompletion,
  ReleaseAndSettleResponse,
} from './paired-stores.js';
export { PairedLock, pairStores } from './paired-lock.js';
