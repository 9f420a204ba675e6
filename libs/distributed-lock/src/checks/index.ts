export { type AuditedCall, type AuditedMethod, auditOf, type LockAudit } from './audit.js';
export { bootMistakes, bootWarnings, type CheckedApplication } from './boot-checks.js';
export {
  dataSourcesOf,
  hasScopedDataSource,
  isConnected,
  isDeclaredReadOnly,
  rememberDataSources,
} from './data-sources.js';
export { checkHomeObject, checkTransactional, requireSamePermits } from './decorated-methods.js';
export { LateClasses } from './late-classes.js';
export { SHORTEST_LIKELY_TTL_MS, warnOfDefaults } from './likely-mistakes.js';
export { MEMORY_FACTORIES, memoryUrlMistakes, warnOfMemoryStores } from './memory-stores.js';
export { rejectNestedCalls } from './nested-calls.js';
export { queuedFunctions } from './queued-functions.js';
export { StaleUpdates } from './stale-updates.js';
export {
  callsGuardDataSource,
  hasFencedEntity,
  hasGuard,
  missingGuard,
  onlyUnguardedDataSource,
  requireGuardsOf,
  UnguardedEntities,
  unguardedEntitiesIn,
} from './unguarded-entities.js';
