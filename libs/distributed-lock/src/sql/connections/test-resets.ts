// Restores the library's tables after a test suite has emptied its database, and tells a suite that has not done so.
// The SQL stores and the fence call it for `LockTesting.resetDatabase()`.

import { RESET_ADVICE } from '../../core/index.js';
import { driverCode } from './transient.js';

/** The library's required tables. The journal is not among them, because it is optional. */
const OWN_TABLE = /\b(?:lock_fence|lock_lease|idempotency_record)\b/;
const RESET_TIMEOUT_MS = 30_000;

interface Connections {
  run<T>(
    timeoutMs: number,
    work: (session: { query(sql: string): Promise<unknown> }) => Promise<T>,
  ): Promise<T>;
}

export function isMissingTable(error: unknown): boolean {
  return /^(?:42P01|ER_NO_SUCH_TABLE)$/.test(driverCode(error)) || /no such table/.test(String(error));
}

/** Appends {@link RESET_ADVICE} to a driver's error about a missing table of the library. It stays the same error. */
export function withResetAdvice(error: unknown): unknown {
  if (!isMissingTable(error)) return error;
  const missing = error as Error;
  if (OWN_TABLE.test(missing.message) && !missing.message.includes(RESET_ADVICE))
    missing.message += `. ${RESET_ADVICE}`;
  return error;
}

/** Sends `statement`, and creates its table if that is missing. So a suite that only empties tables needs no DDL. */
export async function resetTable(
  own: Connections,
  statement: string,
  create: readonly string[],
): Promise<void> {
  const send = (sql: string): Promise<unknown> => own.run(RESET_TIMEOUT_MS, (session) => session.query(sql));
  try {
    await send(statement);
  } catch (error) {
    if (!isMissingTable(error)) throw error;
    for (const sql of create) await send(sql);
  }
}
