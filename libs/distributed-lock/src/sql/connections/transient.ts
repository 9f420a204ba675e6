// Classifies the errors of SQL drivers, and retries after the transient ones. The SQL stores, the fence and the TypeORM
// guard use it.

import { countdown, backoffMs, jittered, type BackoffPolicy } from '../../core/index.js';
import { driverCode } from '../../transaction/index.js';

/**
 * Errors after which a retry may succeed: serialization failure, deadlock, lock not available (PostgreSQL, MySQL), or
 * another connection is writing (SQLite). The statement changed nothing.
 */
const TRANSIENT_CODE =
  /^(?:40001|40P01|55P03|ER_LOCK_DEADLOCK|ER_LOCK_WAIT_TIMEOUT|ER_CHECKREAD|SQLITE_(?:BUSY|LOCKED)(?:_\w+)?)$/;
/** The transaction was aborted, or cannot continue from its old snapshot. A new transaction may succeed. */
const SERIALIZATION_FAILURE = /^(?:40001|ER_LOCK_DEADLOCK|ER_CHECKREAD)$/;
const READ_ONLY =
  /^(?:25006|ER_OPTION_PREVENTS_STATEMENT|ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION|ER_READ_ONLY_MODE)$/;
const TERMINATED = /^(?:57P01|ER_CONNECTION_KILLED)$/;
/** The number of `ER_CONNECTION_KILLED`, for which `mysql2` has no name. */
const KILLED_ON_MARIADB = 1927;

const RETRIES: BackoffPolicy = { firstMs: 2, maxMs: 50 };

export function isTransient(error: unknown): boolean {
  return TRANSIENT_CODE.test(driverCode(error));
}

export function isSerializationFailure(error: unknown): boolean {
  return SERIALIZATION_FAILURE.test(driverCode(error));
}

/** The server rejected a write because it is a standby or a demoted primary. */
export function isReadOnly(error: unknown): boolean {
  return READ_ONLY.test(driverCode(error));
}

/** The server reports that an administrator or the lock's next owner has terminated the session. */
export function isTerminated(error: unknown): boolean {
  return (
    TERMINATED.test(driverCode(error)) || (error as { errno?: unknown } | null)?.errno === KILLED_ON_MARIADB
  );
}

export { countdown, driverCode };

/** A try sent nothing, because its time had run out. */
export class NoTimeLeftError extends Error {}

function pauseRetry(delayMs: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, delayMs));
}

/**
 * Retries after transient errors until `timeoutMs` has passed, and then throws the last error of the database.
 *
 * @param isRetryable true for an error that the next try may not get
 *
 * The pauses are asynchronous and jittered: a synchronous driver that waited by itself would block the event loop, and
 * with it the renewals of this process.
 */
export async function retryTransient<T>(
  timeoutMs: number,
  tryOnce: () => Promise<T>,
  isRetryable = isTransient,
  pause = pauseRetry,
): Promise<T> {
  const remainingMs = countdown(timeoutMs);
  let lastError: unknown;
  for (let retries = 0; ; retries += 1) {
    try {
      return await tryOnce();
    } catch (error) {
      if (retries > 0 && error instanceof NoTimeLeftError) throw lastError;
      lastError = error;
      const pauseMs = backoffMs(RETRIES, retries);
      if (!isRetryable(error) || remainingMs() < pauseMs) throw error;
      await pause(jittered(pauseMs));
      if (remainingMs() < 0) throw error; // the pause took longer than planned, and another try could only time out
    }
  }
}
