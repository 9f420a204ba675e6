export {
  addLockTokenColumn,
  addLockTokenColumnSql,
  dropLockTokenColumn,
  dropLockTokenColumnSql,
  runStatements,
  type TokenColumnOptions,
} from './token-column.js';
export { installWriteTrigger, markGuardedWrites, removeWriteTrigger } from './write-trigger.js';
export {
  installWriteTriggerSql,
  removeWriteTriggerSql,
  type WriteTriggerOptions,
} from '../../sql/write-trigger/index.js';
