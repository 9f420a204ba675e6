export { LockService } from './lock-service.js';
export { type BusyLock, busyResult, isThrownByOnBusy } from './on-busy.js';
export { Runtime } from './runtime.js';
export type { LockServiceOptions, WithLockOptions } from './service-options.js';
