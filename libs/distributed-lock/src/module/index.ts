export { JOBS_IN_SCRIPT, type JobsInScript } from './boot/jobs-in-script.js';
export { PERSISTENCE, RequiredPersistence } from './boot/persistence.js';
export { DecoratedProviders, type KnownLock } from './boot/providers.js';
export { serveTestingModules } from './injection/testing-modules.js';
export {
  type AsyncLockOptions,
  type DistributedLockOptions,
  type DistributedLockOptionsFactory,
  lockServiceOptionsIn,
  MODULE_RULES,
  type StaticLockOptions,
  type StoreSource,
} from './module-options.js';
export { DistributedLockModule } from './module.js';
export { storeMistakes } from './open-stores.js';
