// Puts a timeout on the waits for a pool connection and for database locks. The primitives in this folder, such as
// `withRowLock()` and `transition()`, run their statements through it.

import type { EntityManager, ObjectLiteral, QueryRunner, Repository } from 'typeorm';

import {
  type Duration,
  readOptions,
  LockConfigInvalidError,
  LockTimeoutError,
  numberRules,
  onResponseTimeout,
  type OptionRules,
} from '../../core/index.js';
import { countdown, driverCode, retryTransient, withMysqlLockLimit } from '../../sql/index.js';
import { dialectOf, dataSourceOf } from '../database/index.js';
import { guardOf } from '../guard/index.js';

/** The lock wait timeout of a primitive, in milliseconds. */
export interface TimeoutOption {
  /**
   * How long to wait for a database lock before the call fails with `LOCK_TIMEOUT`. 0 tries once.
   *
   * MariaDB and MySQL round up to whole seconds, and MySQL waits at least one second. The wait for a pool connection is
   * limited to `timeoutMs` or one second, whichever is longer. Default 5 000.
   */
  readonly timeoutMs?: Duration;
}

const NUMBERS = numberRules({ timeoutMs: { type: 'duration', default: 5_000, atLeast: 0 } });
/** Even one try needs a connection. */
const SHORTEST_CONNECT_MS = 1_000;
/** PostgreSQL; MariaDB; MySQL with NOWAIT. */
const BUSY = /^(?:55P03|ER_LOCK_WAIT_TIMEOUT|ER_LOCK_NOWAIT)$/;

/** @throws {LockConfigInvalidError} it is not a number of milliseconds */
export function timeoutOf<Options extends TimeoutOption>(
  caller: string,
  options: Options,
  otherRules: OptionRules<Omit<NoInfer<Options>, 'timeoutMs' | 'dataSource'>>,
): number {
  const rules = { ...NUMBERS, dataSource: 'any', ...otherRules } as const;
  return NUMBERS.timeoutMs.resolve(readOptions(caller, options, rules).timeoutMs);
}

/** True when a wait timed out because another transaction held the lock or the connection. */
export function isBusy(error: unknown): boolean {
  return error instanceof LockTimeoutError || BUSY.test(driverCode(error));
}

/** @throws {LockConfigInvalidError} on SQLite, which has no locks but the one for the whole file */
export function requireRowLocks(manager: EntityManager, caller: string, instead: string): void {
  if (dialectOf(dataSourceOf(manager)) !== 'sqlite') return;
  throw new LockConfigInvalidError(
    `${caller} needs locks that SQLite does not have. Nothing was done. ${instead}.`,
  );
}

/**
 * Runs `work` in a new READ COMMITTED transaction, or in a savepoint of the open one. `work` receives the remaining
 * time.
 *
 * @throws {LockTimeoutError} no connection was free in time; `work` did not run
 */
export function transactionWithin<T>(
  manager: EntityManager,
  timeoutMs: number,
  work: (manager: EntityManager, remainingMs: number) => Promise<T>,
): Promise<T> {
  const leftMs = countdown(timeoutMs);
  return new Promise<T>((resolve, reject) => {
    let late: LockTimeoutError | undefined;
    const connected = onResponseTimeout(Math.max(timeoutMs, SHORTEST_CONNECT_MS), () =>
      reject((late = noConnection(timeoutMs))),
    );
    const entered = (inner: EntityManager): Promise<T> => {
      connected();
      if (late) throw late;
      return work(inner, Math.max(0, leftMs()));
    };
    begin(manager, entered).finally(connected).then(resolve, reject);
  });
}

/**
 * Connects a query runner; one that connects too late is released again.
 *
 * @throws {LockTimeoutError} no connection was free in time
 */
export function connectWithin(runner: QueryRunner, timeoutMs: number): Promise<void> {
  return new Promise((resolve, reject) => {
    let late = false;
    const cancelTimeout = onResponseTimeout(Math.max(timeoutMs, SHORTEST_CONNECT_MS), () => {
      late = true;
      reject(noConnection(timeoutMs));
    });
    const connected = async (): Promise<void> => (late ? runner.release() : resolve());
    runner.connect().finally(cancelTimeout).then(connected).catch(reject);
  });
}

function begin<T>(manager: EntityManager, work: (manager: EntityManager) => Promise<T>): Promise<T> {
  return isInTransaction(manager) ? manager.transaction(work) : manager.transaction('READ COMMITTED', work);
}

export function isInTransaction({ queryRunner }: EntityManager): boolean {
  return queryRunner?.isTransactionActive === true;
}

/** Runs one statement of an open transaction that waits for locks of others no longer than `timeoutMs`. */
export function withLockLimit<T>(
  manager: EntityManager,
  timeoutMs: number,
  statement: () => Promise<T>,
): Promise<T> {
  return dialectOf(dataSourceOf(manager)) === 'postgres'
    ? postgresLimit(manager, timeoutMs, statement)
    : withMysqlLockLimit(manager, Math.ceil(timeoutMs / 1_000), statement);
}

/** When the statement fails, its savepoint or transaction is rolled back, and the limit with it. */
async function postgresLimit<T>(
  manager: EntityManager,
  timeoutMs: number,
  statement: () => Promise<T>,
): Promise<T> {
  const limit = `${Math.max(1, Math.floor(timeoutMs))}ms`; // 0 would be no limit
  const rows: { readonly before: string }[] = await manager.query(
    `SELECT current_setting('lock_timeout') AS before, set_config('lock_timeout', $1, true)`,
    [limit],
  );
  const result = await statement();
  await manager.query(`SELECT set_config('lock_timeout', $1, true)`, [rows[0]?.before]);
  return result;
}

/**
 * Runs `write`, which is a single statement, and waits no longer than `timeoutMs` for locks. It retries transient
 * errors, unless it is part of an outer transaction. SQLite uses the timeout of its DataSource instead.
 *
 * @throws {LockTimeoutError} another transaction held the row or the key
 */
export async function boundedWrite<E extends ObjectLiteral, T>(
  repository: Repository<E>,
  { timeoutMs, caller }: { readonly timeoutMs: number; readonly caller: string },
  write: (repository: Repository<E>) => Promise<T>,
): Promise<T> {
  const { manager, target } = repository;
  if (dialectOf(dataSourceOf(manager)) === 'sqlite') return write(repository);
  const leftMs = countdown(timeoutMs);
  const isPart = isInTransaction(manager);
  const tryOnce = (): Promise<T> =>
    transactionWithin(manager, Math.max(0, leftMs()), (inner, remainingMs) => {
      // This transaction exists only for the timeout. If another one is open, the guard must see that the write
      // bypasses it.
      if (!isPart)
        guardOf(dataSourceOf(manager))?.transactions.markImplicit(inner.queryRunner as QueryRunner);
      return withLockLimit(inner, remainingMs, () => write(inner.getRepository(target)));
    });
  try {
    return await (isPart ? tryOnce() : retryTransient(timeoutMs, tryOnce));
  } catch (error) {
    throw isBusy(error) ? busyError(caller, timeoutMs, error) : error;
  }
}

export function busyError(caller: string, timeoutMs: number, cause: unknown): LockTimeoutError {
  if (cause instanceof LockTimeoutError) return cause;
  return new LockTimeoutError(
    `${caller} waited ${Math.round(timeoutMs)} ms for a lock that another transaction of the database kept. Nothing was ` +
      'written. Try again, or look for a long transaction.',
    { waitedMs: timeoutMs, retryAfterMs: null, cause },
  );
}

function noConnection(timeoutMs: number): LockTimeoutError {
  return new LockTimeoutError(
    `No connection of the DataSource's pool was free within ${Math.round(timeoutMs)} ms. Nothing was done. The pool is too ` +
      'small for what runs at once, or transactions are too long.',
    { waitedMs: timeoutMs, retryAfterMs: null },
  );
}
