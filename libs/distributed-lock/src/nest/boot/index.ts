export { AUDIT, type AuditedMethod, type LockAudit } from './audit.js';
export { DecoratedProviders, type KnownLock } from './providers.js';
export { Campaigns } from './campaigns.js';
export { ScheduledJobs, type ScheduledJobOptions } from './scheduled-jobs.js';
export { UnguardedEntities } from './unguarded-entities.js';
