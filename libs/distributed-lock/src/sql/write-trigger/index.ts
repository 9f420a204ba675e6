export { CONNECTION_MARK, STATEMENT_MARK } from './guard-trigger.js';
export { type InstalledTrigger, installedTriggers } from './installed-triggers.js';
export { keyDigests, KEYS_SETTING, KEYS_VARIABLE } from './published-keys.js';
export { triggerKeys } from './trigger-keys.js';
export { installWriteTriggerSql, removeWriteTriggerSql, type WriteTriggerOptions } from './trigger-sql.js';
