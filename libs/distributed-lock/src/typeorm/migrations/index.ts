export {
  addLockTokenColumn,
  addLockTokenColumnSql,
  dropLockTokenColumn,
  dropLockTokenColumnSql,
  runStatements,
  tableName,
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
