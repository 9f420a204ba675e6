// Re-exports what the specs of the guard observe, because no entry point exports it.

export { LockEventHub } from '../src/core/index.js';
export { SlowStatements } from '../src/sql/fence/slow-statements.js';
export { nameMark, SERVER_TRANSACTION, StaleSessions } from '../src/sql/fence/index.js';
export { StatementCancellation } from '../src/sql/fence/statement-cancellation.js';
export { classify, Pipelines } from '../src/sql/index.js';
export { PipelinedTransaction } from '../src/typeorm/guard/connection/pipelined-transaction.js';
