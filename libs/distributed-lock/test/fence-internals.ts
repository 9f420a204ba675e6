// Re-exports what the specs of the guard observe, because no entry point exports it.

export { SlowStatements } from '../src/sql/fence/slow-statements.js';
export { StatementCancellation } from '../src/sql/fence/statement-cancellation.js';
export { classify } from '../src/sql/index.js';
