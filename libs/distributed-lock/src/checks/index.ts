export { type AuditedCall, type AuditedMethod, auditOf, type LockAudit } from './audit.js';
export { bootMistakes, bootWarnings, type CheckedApplication } from './boot-checks.js';
export { dataSourcesOf, isConnected, isDeclaredReadOnly, rememberDataSources } from './data-sources.js';
export { checkHomeObject, checkTransactional, requireSamePermits } from './decorated-methods.js';
export { LateClasses } from './late-classes.js';
export { MEMORY_FACTORIES, memoryUrlMistakes, warnOfMemoryStores } from './memory-stores.js';
export { rejectNestedCalls } from './nested-calls.js';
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
