export {
  AUDIT,
  DecoratedProviders,
  ScheduledJobs,
  type ScheduledJobOptions,
  type KnownLock,
  type LockAudit,
} from './boot/index.js';
export {
  AcceptFencingToken,
  allowDirectCalls,
  CurrentLease,
  CurrentManager,
  IdempotencyKey,
  Idempotent,
  idempotencyOf,
  Leading,
  Locked,
  provideIdempotency,
  serveStandalone,
  waiveTokenHeader,
  type AcceptFencingTokenOptions,
  type AcceptingDecorator,
  type BusyLock,
  type CallerOfRequest,
  type IdempotencyModuleOptions,
  type IdempotentDecorator,
  type IdempotentOptions,
  type KeyFunction,
  type KeySource,
  type KeysSource,
  type LeadingDecorator,
  type LeaseSource,
  type LockedDecorator,
  type LockedOptions,
  type OnBusy,
  type ResultKind,
  type TokenSource,
} from './decorators/index.js';
export { serveTestingModules } from './injection/index.js';
export { fencingHeaders, LockContext, type HeldKey } from './lock-context.js';
export { LockEvents, type ApplicationEvent } from './lock-events.js';
export { LockExceptionFilter } from './lock-exception.filter.js';
export { LockInterceptor, type RequestKeys } from './lock-interceptor.js';
export {
  comeBackInMs,
  retryDelayMs,
  LockHttpException,
  toHttpException,
  type LockMessageProblem,
  type LockProblem,
} from './lock-problem.js';
export {
  type AsyncLockOptions,
  type DistributedLockOptions,
  type DistributedLockOptionsFactory,
  type StaticLockOptions,
  type StoreSource,
} from './module-options.js';
export { DistributedLockModule } from './module.js';
export { RmqAckInterceptor } from './rabbitmq.js';
