export {
  AcceptFencingToken,
  isAccepting,
  waiveTokenHeader,
  type AcceptFencingTokenOptions,
  type AcceptingDecorator,
  type AcceptingMethod,
  type TokenSource,
} from './accept-fencing-token.js';
export {
  allowDirectCalls,
  bindLocks,
  idempotencyOf,
  LOCKS,
  locksFor,
  openIdempotency,
  provideIdempotency,
  retireLocks,
  serveStandalone,
  standaloneLocks,
  type AppIdempotency,
  type CallerOfRequest,
  type IdempotencyModuleOptions,
} from './app-services.js';
export {
  CurrentLease,
  CurrentManager,
  FILLED_BY,
  filledParametersOf,
  IdempotencyKey,
  positionsOf,
} from './filled-parameters.js';
export { CALLER_ADVICE } from './callers.js';
export { addExchangeParameters } from './http-request.js';
export { notConfigured } from './idempotent-call.js';
export { isIdempotent, type IdempotentMethod, type IdempotentOptions } from './idempotent-method.js';
export { Idempotent, type IdempotentDecorator } from './idempotent.js';
export {
  isLocked,
  type BusyLock,
  type LeaseSource,
  type LockedMethod,
  type LockedOptions,
  type OnBusy,
} from './locked-call.js';
export { Leading, leadingMethodsOf, type LeadingDecorator } from './leading.js';
export { Locked, type LockedDecorator } from './locked.js';
export type { KeyFunction, KeySource, KeysSource } from './method-key.js';
export {
  chainOf,
  classOf,
  isOwn,
  readMethodSource,
  type DecoratedMethod,
  type MethodSource,
  type ResultKind,
} from './method-source.js';
export { setStoredName, storedNameOf } from './provider-identity.js';
export { ScheduledCall, type PlannedRun } from './scheduled-call.js';
export { decoratedMethodsOf, labelOf } from './wrap-method.js';
