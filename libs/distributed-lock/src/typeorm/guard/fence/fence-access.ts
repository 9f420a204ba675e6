// Adds the fix to the error of a PostgreSQL transaction whose own settings keep it from checking a fence. `CommitFences`
// calls it, because the application did not write the failing statement.

import { driverCode } from '../../../sql/index.js';

const FIXES = new Map<unknown, string>([
  ['42501', 'Grant SELECT and UPDATE on that table to each role that the transaction uses.'],
  ['42P01', 'Keep the schema of that table in the search_path until the transaction has ended.'],
  ['25006', 'Do not switch to READ ONLY after a write. Give the read-only work a transaction of its own.'],
]);

/** Rethrows the same error, so that its class and code stay. */
export function rethrowWithFix(error: unknown, entityName: string): never {
  const fix = FIXES.get(driverCode(error));
  if (!fix) throw error;
  throw withAdvice(
    error as Error,
    `A write to ${entityName} changed no row, so its lock is checked in lock_fence, also at COMMIT. ${fix}`,
  );
}

/** Appends `advice` to the message of the error, once: several callers may await the same failure. */
export function withAdvice(failure: Error, advice: string): Error {
  if (failure.message.includes(advice)) return failure;
  const message = `${failure.message.replace(/\.$/, '')}. ${advice}`;
  return Object.assign(failure, { stack: failure.stack?.replace(failure.message, () => message), message });
}
