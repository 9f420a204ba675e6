// The errors of the transaction rules, and what a driver's error proves. `Transaction`, the TypeORM guard and the
// adapters use them.

import {
  isError,
  KEEP_CONTEXT_ADVICE,
  LockConfigInvalidError,
  LockInsideTransactionError,
  rootCauseMessage,
} from '../../core/index.js';
import { driverCode } from './driver-code.js';
import type { PinnedToken } from './pinned-token.js';

/**
 * The database session ended before the transaction did: its idle limit passed, it was terminated, or its
 * connection broke. The transaction was rolled back. `cause` is the driver's error, if there was one.
 *
 * @example
 * if (error instanceof SessionEndedError) console.error(error.message, error.idleLimitMs);
 */
export class SessionEndedError extends Error {
  override readonly name = 'SessionEndedError';
  /** The driver's code, such as `57P01` or `ECONNRESET`. */
  readonly code: string | undefined;
  /**
   * The longest time that the transaction was allowed to send no statement. Set only if exceeding it ended the session.
   */
  readonly idleLimitMs: number | undefined;
  /**
   * Set if the transaction's work was still running when the session ended. That work may have effects outside the
   * transaction, so an idempotent call counts as crashed, and its `onCrash` option applies.
   */
  declare readonly outcome?: 'unknown';

  constructor({ cause, idleLimitMs }: { readonly cause?: unknown; readonly idleLimitMs?: number }) {
    super(
      idleLimitMs === undefined
        ? `The database session of this transaction has ended: ${rootCauseMessage(cause)}. The transaction was rolled back.`
        : `This transaction sent no statement for ${idleLimitMs} ms, which is its idle limit, so it was rolled back. Move slow calls ` +
            'out of it, or increase ttlMs or idleLimitMs. A query that forgets tx can also cause this: it waits for a row that the ' +
            'transaction has locked, or for a connection of an exhausted pool. Send that query through the transaction.',
      cause === undefined ? undefined : { cause },
    );
    this.code = driverCode(cause) || undefined;
    this.idleLimitMs = idleLimitMs;
  }
}

/** A SQLSTATE of PostgreSQL, or an error code of MySQL or SQLite. Codes of Node, such as `EPIPE`, do not match. */
const FROM_SERVER = /^(?:(?:\d[\dA-Z]|P0)[\dA-Z]{3}|ER_\w+|SQLITE_\w+)$/;
/**
 * Error codes that do not prove that a statement failed: the server sends them when it ends a session or fails itself,
 * which may be after the commit. Class 45 comes from MariaDB's client.
 */
const PROVES_NOTHING =
  /^(?:(?:08|45|57P|58|XX)\w+|40003|ER_(?:CONNECTION_KILLED|SERVER_SHUTDOWN|ERROR_DURING_COMMIT|NET_\w+|UNKNOWN_ERROR))$/;
/** Limits how many nested causes of an error are read, because they can form a cycle. */
const MOST_CAUSES = 4;

/**
 * True if the server has responded that the statement failed. After any other error, the statement may have been
 * executed.
 *
 * @param code the server's error code, if the error's `code` holds the driver's own code instead
 */
export function isServerRejection(error: unknown, code?: string): boolean {
  if (code !== undefined) return FROM_SERVER.test(code) && !PROVES_NOTHING.test(code);
  let cause = error as { readonly cause?: unknown; readonly severity?: unknown } | null | undefined;
  for (let depth = 0; cause && depth < MOST_CAUSES; depth += 1) {
    const own = driverCode(cause);
    // A PostgreSQL function may raise any code, so the severity also identifies an error from the server.
    if (FROM_SERVER.test(own) || cause.severity === 'ERROR') return !PROVES_NOTHING.test(own);
    cause = cause.cause as typeof cause;
  }
  return false;
}

/**
 * The responses of PostgreSQL to COMMIT that prove a rollback: a serialization failure, a deadlock, a transaction that
 * had failed before, and the errors of deferred constraints and triggers, which run before the commit. A trigger may
 * raise an exception (class P0), or one of its statements may fail.
 */
const REJECTS_COMMIT = /^(?:(?:2[0-37F]|3[89]|4[24]|P0)[\dA-Z]{3}|40001|40P01|25P02)$/;

/**
 * True if this error of a COMMIT proves a rollback surely enough to send a compensation, such as a refund. It is
 * stricter than {@link isServerRejection}.
 *
 * @param code the server's error code, if the error's `code` holds the driver's own code instead
 */
export function isCommitRejection(error: unknown, code?: string): boolean {
  if (code !== undefined) return REJECTS_COMMIT.test(code);
  let cause = error as { readonly cause?: unknown } | null | undefined;
  for (let depth = 0; cause && depth < MOST_CAUSES; depth += 1) {
    if (driverCode(cause) !== '') return REJECTS_COMMIT.test(driverCode(cause));
    cause = cause.cause as typeof cause;
  }
  return false;
}

/**
 * Matches the errors of an ended database session by code or by message, because not all drivers and ORMs give them a
 * code.
 */
const OF_SESSION =
  /\b(?:ECONNRESET|EPIPE|ETIMEDOUT|PROTOCOL_CONNECTION_LOST|25P03|57P0\d)\b|not queryable|closed state|terminating connection|socket has unexpectedly|(?:connection|socket) (?:was |is |has been )?(?:terminated|closed|lost|killed)|closed the connection|ConnectionClosed/i;

/** True if the error says that the session has ended. */
export function isSessionError(error: unknown): boolean {
  return (
    isError(error) && OF_SESSION.test(`${driverCode(error)} ${error.message} ${rootCauseMessage(error)}`)
  );
}

/**
 * True if the driver has stopped waiting for a statement, and has kept its connection. The statement may still run. With
 * pg, whose error has no code, it may also have been dropped before it was sent.
 */
export function isQueryTimeout(error: unknown): boolean {
  return (
    driverCode(error) === 'PROTOCOL_SEQUENCE_TIMEOUT' ||
    rootCauseMessage(error).endsWith('Query read timeout')
  );
}

/** The parts of a message about an unsafe write: why it is unsafe, and what the developer should change. */
export interface Hazard {
  readonly problem: string;
  readonly fix: string;
}

export const LOCK_FIRST =
  'Lock first, then begin: put @Locked above @Transactional, withLock() around transaction(), or LockInterceptor before a ' +
  `transaction interceptor. ${KEEP_CONTEXT_ADVICE}`;

export const OLD_SNAPSHOT: Hazard = {
  problem: 'is in a transaction whose snapshot is older than the lock, so its reads may be stale',
  fix: `Begin the transaction with READ COMMITTED, or change the order. ${LOCK_FIRST}`,
};
export const RELEASED_EARLY: Hazard = {
  problem: 'is committed after its lock was released by lease.release()',
  fix: 'Release after COMMIT, or let withLock() or @Locked release the lock.',
};

export function unsafeWrite(
  { key, store }: PinnedToken,
  { problem, fix }: Hazard,
  write: string,
): LockInsideTransactionError {
  return new LockInsideTransactionError(
    `A ${write} under "${key}" was rejected, because it ${problem}. ${fix}`,
    {
      key,
      store,
      outcome: 'unknown',
    },
  );
}

const KEEPS_RECORD =
  'A rollback would undo the write and keep the record. ' +
  'Remove the outer transaction, and write through the manager of the call. Or omit the option transactional.';

export function writeInOlderTransaction(key: string): LockInsideTransactionError {
  return new LockInsideTransactionError(
    `A write of the transactional idempotent call "${key}" was rejected, because it is in a transaction that began before the call. ` +
      `${KEEPS_RECORD} ${KEEP_CONTEXT_ADVICE}`,
    { key, outcome: 'unknown' },
  );
}

export function requireLevel(caller: string, requested: string | undefined, open: string | undefined): void {
  if (requested === undefined || requested === open) return;
  throw new LockConfigInvalidError(
    `${caller} requested ${requested} inside a transaction that began with ${open ?? 'the default level'}, and ` +
      'a level cannot be changed any more. The work did not run. Omit isolation here, or give it to the outer one.',
  );
}

/**
 * The transaction was rolled back instead of committed. Usually one of its statements had failed, and the error was
 * swallowed. Then nothing was written. If the message says that it ended early, as by a procedure that commits, a part
 * may have been committed.
 *
 * @example
 * await fencedTransaction(async (manager) => {
 *   await manager.save(invoice).catch(() => undefined); // if this fails, the commit throws it
 * });
 */
export class RolledBackAtCommitError extends Error {
  override readonly name = 'RolledBackAtCommitError';

  constructor(
    message = 'PostgreSQL rolled this transaction back at COMMIT, because one of its statements had failed before. ' +
      'Nothing of it was written. Do not swallow errors of statements, or wrap these in a transaction of their own.',
  ) {
    super(message);
  }
}
