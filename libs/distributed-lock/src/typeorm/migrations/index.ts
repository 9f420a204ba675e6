export {
  addLockTokenColumn,
  addLockTokenColumnSql,
  dropLockTokenColumn,
  dropLockTokenColumnSql,
  runStatements,
  type TokenColumnOptions,
} from './token-column.js';
export {
  installWriteTrigger,
  installWriteTriggerSql,
  markGuardedWrites,
  removeWriteTrigger,
  removeWriteTriggerSql,
  type WriteTriggerOptions,
} from './write-trigger.js';
