// `withAdvisoryLock()`, which applications call to run a transaction under one of the database's own named locks.

import { createHash } from 'node:crypto';
import type { Socket } from 'node:net';

import { type DataSource, type EntityManager, type QueryRunner, TypeORMError } from 'typeorm';

import {
  isLockError,
  type KeyInput,
  labelledKey,
  LeaseLostError,
  LockConfigInvalidError,
  LockTimeoutError,
  StoreUnavailableError,
} from '../../core/index.js';
import {
  countdown,
  type Dialect,
  driverCode,
  limitMysqlIdling,
  type MysqlConnection,
  postgresIdleLimit,
} from '../../sql/index.js';
import { dialectOf, dataSourceOf } from '../database/index.js';
import { guardOf, usualIdleLimitMs } from '../guard/index.js';
import {
  connectWithin,
  isBusy,
  timeoutOf,
  type TimeoutOption,
  transactionWithin,
  withLockLimit,
} from './bounded.js';
import { type DataSourceChoice, onlyDataSource } from './rows.js';

/** Options of {@link withAdvisoryLock}. */
export interface AdvisoryLockOptions extends TimeoutOption, DataSourceChoice {
  /**
   * If another transaction holds the lock: `'throw'` (default) throws `LOCK_TIMEOUT`, and `'skip'` returns
   * undefined.
   */
  readonly onBusy?: 'throw' | 'skip';
}

/** The work of {@link withAdvisoryLock}. Its transaction begins after the lock was taken. */
export type LockedTransaction<T> = (manager: EntityManager) => Promise<T> | T;

interface AdvisoryLimits {
  /** The longest wait for the lock. */
  readonly timeoutMs: number;
  /** The server ends the session of a holder that is idle for longer. Undefined: the server's own setting applies. */
  readonly idleLimitMs: number | undefined;
}

/** Takes the lock, begins a transaction, runs `work` in it, ends the transaction, and only then releases the lock. */
type AdvisoryLock = <T>(
  dataSource: DataSource,
  key: string,
  limits: AdvisoryLimits,
  work: LockedTransaction<T>,
) => Promise<T>;

/**
 * Runs `work` in a transaction that holds an advisory lock on the key.
 *
 * It is for short work on many rows, or on rows that do not exist yet: "the next invoice number", "only one
 * import at a time". `work` has to write through the manager that it gets. The database takes the lock before
 * `work` reads anything. It frees the lock when the transaction ends, also if this process dies.
 *
 * - It protects this database only, and not calls to other services. There is no token, and nothing to renew.
 * - It excludes only callers that request the same lock.
 * - It takes a connection of the pool, also while it waits.
 * - `work` must not request the same key again, which would deadlock.
 * - The server ends a transaction that does nothing for ten seconds. So a process that was stopped or cut off
 *   does not keep the lock forever. `idleLimitMs` of `guardDataSource()` changes that.
 *
 * PostgreSQL uses `pg_advisory_xact_lock` on 64 bits of a digest of the key. That also works behind a pooler.
 * MySQL and MariaDB use `GET_LOCK` on the connection of the transaction. Galera is rejected, because each of
 * its nodes has locks of its own.
 *
 * @example
 * await withAdvisoryLock('invoice-numbers', async (manager) => {
 *   const last = (await manager.maximum(Receipt, 'number')) ?? 0;
 *   await manager.insert(Receipt, { number: last + 1 });
 * });
 *
 * @throws {LockTimeoutError} the key or the pool was busy for `timeoutMs`; `work` did not run
 * @throws {LeaseLostError} the connection or the lock was gone before the commit; everything was rolled back
 * @throws {StoreUnavailableError} the database failed before `work` began. Or, with `outcome: 'unknown'`, the connection broke at the
 *   commit, and either everything is written or nothing
 * @throws {LockConfigInvalidError} the database is SQLite or Galera, or it is not clear which DataSource is meant
 */
export async function withAdvisoryLock<T>(
  key: KeyInput,
  work: LockedTransaction<T>,
  options: AdvisoryLockOptions & { readonly onBusy: 'skip' },
): Promise<T | undefined>;
export async function withAdvisoryLock<T>(
  key: KeyInput,
  work: LockedTransaction<T>,
  options?: AdvisoryLockOptions,
): Promise<T>;
export async function withAdvisoryLock<T>(
  key: KeyInput,
  work: LockedTransaction<T>,
  options: AdvisoryLockOptions = {},
): Promise<T | undefined> {
  const { key: name } = labelledKey(key);
  const dataSource = options.dataSource ?? onlyDataSource('withAdvisoryLock()', () => true);
  const timeoutMs = timeoutOf('withAdvisoryLock()', options, { onBusy: 'any' });
  const progress = new TransactionProgress(name);
  const entering: LockedTransaction<T> = (manager) => progress.run(manager, work);
  try {
    const idleLimitMs = usualIdleLimitMs(guardOf(dataSource)?.idleLimits);
    return await LOCKS[dialectOf(dataSource)](dataSource, name, { timeoutMs, idleLimitMs }, entering);
  } catch (error) {
    if (progress.begun || !isBusy(error)) throw progress.explain(error);
    if (options.onBusy === 'skip') return undefined;
    throw busy(name, timeoutMs, error);
  }
}

function busy(key: string, timeoutMs: number, cause: unknown): LockTimeoutError {
  if (cause instanceof LockTimeoutError && cause.key === undefined) return cause; // the pool's
  return new LockTimeoutError(
    `The advisory lock "${key}" stayed taken for ${timeoutMs} ms. The work did not run. Try again later.`,
    { key, waitedMs: timeoutMs, retryAfterMs: null, cause },
  );
}

/** The error codes that servers send just before they close a connection. */
const CLOSING =
  /^(?:57P0[1-5]|25P0[34]|ER_CONNECTION_KILLED|ER_SERVER_SHUTDOWN|ER_CLIENT_INTERACTION_TIMEOUT)$/;

/** Tracks the progress of a transaction under an advisory lock, to report the outcome if its connection breaks. */
class TransactionProgress {
  #step: 'waiting' | 'working' | 'committing' = 'waiting';
  #socket: Socket | undefined;

  constructor(private readonly key: string) {}

  get begun(): boolean {
    return this.#step !== 'waiting';
  }

  async run<T>(manager: EntityManager, work: LockedTransaction<T>): Promise<T> {
    this.#socket = await socketOf(manager);
    this.#step = 'working';
    const result = await work(manager);
    if (this.#isClosed) throw this.#rolledBack();
    this.#step = 'committing';
    return result;
  }

  /** Errors of the work itself, and of statements that failed for another reason, stay as they are. */
  explain(cause: unknown): unknown {
    if (isLockError(cause)) return cause;
    if (this.#step === 'waiting') {
      return new StoreUnavailableError(
        `The database failed while acquiring the advisory lock "${this.key}". The work did not run. Try again later.`,
        { key: this.key, cause },
      );
    }
    const isBroken = cause instanceof TypeORMError && (this.#isClosed || CLOSING.test(driverCode(cause)));
    if (!isBroken) return cause;
    return this.#step === 'working' ? this.#rolledBack(cause) : this.#inDoubt(cause);
  }

  get #isClosed(): boolean {
    return this.#socket !== undefined && this.#socket.readyState !== 'open';
  }

  #rolledBack(cause?: unknown): LeaseLostError {
    return new LeaseLostError(
      `The connection that had the advisory lock "${this.key}" broke before the commit, so the transaction was rolled back. Try again.`,
      { key: this.key, reason: 'session-ended', cause },
    );
  }

  #inDoubt(cause: unknown): StoreUnavailableError {
    return new StoreUnavailableError(
      `The connection that had the advisory lock "${this.key}" broke at the commit. Either everything that the work wrote is there, or nothing. ` +
        'Read the data before you try again.',
      { key: this.key, outcome: 'unknown', cause },
    );
  }
}

/** `pg` keeps its socket one level deeper than `mysql2`. */
async function socketOf({ queryRunner }: EntityManager): Promise<Socket | undefined> {
  const connection = (await queryRunner?.connect()) as
    { readonly stream?: Socket; readonly connection?: { readonly stream?: Socket } } | undefined;
  return connection?.stream ?? connection?.connection?.stream;
}

/**
 * Runs at READ COMMITTED. At a higher level the snapshot would be taken before the lock, and miss the previous owner's
 * writes.
 */
const postgresAdvisoryLock: AdvisoryLock = (dataSource, key, { timeoutMs, idleLimitMs }, work) =>
  transactionWithin(dataSource.manager, timeoutMs, async (manager, remainingMs) => {
    // The limit comes with the lock.
    const take = async (how: string): Promise<boolean> => {
      const statement = postgresIdleLimit(idleLimitMs, `, ${how}(CAST($1 AS bigint)) AS got`, [
        digestOf(key),
      ]);
      const [row] = await manager.query<{ readonly got: unknown }[]>(...statement);
      return row?.got !== false;
    };
    if (timeoutMs > 0) await withLockLimit(manager, remainingMs, () => take('pg_advisory_xact_lock'));
    else if (!(await take('pg_try_advisory_xact_lock')))
      throw new LockTimeoutError('taken', { key, retryAfterMs: null });
    return work(manager);
  });

/**
 * Among a million keys, two collide with a probability of 1 in 37 million, and would then only wait for each other.
 * Never change the digest: during a deploy, the old and the new version would each admit an owner.
 */
function digestOf(key: string): string {
  return createHash('sha256').update(`nestjs-distributed-lock:${key}`).digest().readBigInt64BE().toString();
}

/** MySQL allows 64 characters in a lock name, and ignores case. */
const DIGEST_CHARACTERS = 60;
const local = new WeakSet<DataSource>();

/** GET_LOCK belongs to the connection, so it is taken before the transaction and released after it. */
const mysqlNamedLock: AdvisoryLock = async (dataSource, key, { timeoutMs, idleLimitMs }, work) => {
  const remainingMs = countdown(timeoutMs);
  const runner = dataSource.createQueryRunner('master');
  await connectWithin(runner, timeoutMs);
  const connection = (await runner.connect()) as MysqlConnection;
  const restore = idleLimitMs === undefined ? undefined : limitMysqlIdling(connection, idleLimitMs);
  try {
    await requireOneNode(dataSource, runner);
    await lock(runner, key, Math.max(0, remainingMs()));
    try {
      return await runner.manager.transaction(async (manager) => {
        const result = await work(manager);
        await requireStillHeld(runner, key);
        return result;
      });
    } finally {
      await unlock(runner, key);
    }
  } finally {
    restore?.();
    await runner.release();
  }
};

async function lock(runner: QueryRunner, key: string, timeoutMs: number): Promise<void> {
  const got = await selectNumber(runner, 'GET_LOCK(?, ?)', [nameOf(runner, key), timeoutMs / 1_000]);
  if (got === 1) return;
  if (got === 0) throw new LockTimeoutError('taken', { key, retryAfterMs: null });
  throw new Error(`GET_LOCK for "${key}" was broken off by the server. The work did not run.`);
}

/** The lock is lost if the connection has died, or if a proxy has switched it. */
async function requireStillHeld(runner: QueryRunner, key: string): Promise<void> {
  if ((await selectNumber(runner, 'IS_USED_LOCK(?) = CONNECTION_ID()', [nameOf(runner, key)])) === 1) return;
  throw new LeaseLostError(
    `The advisory lock "${key}" was gone before the commit, so the transaction was rolled back. Behind a proxy that shares ` +
      'connections, use @Locked.',
    { key, reason: 'session-ended' },
  );
}

/** A connection that may still have the lock must not go back to the pool. */
async function unlock(runner: QueryRunner, key: string): Promise<void> {
  const connection = (await runner.connect()) as { destroy(): void };
  const freed = await selectNumber(runner, 'RELEASE_LOCK(?)', [nameOf(runner, key)]).catch(() => null);
  if (freed !== 1) connection.destroy();
}

async function requireOneNode(dataSource: DataSource, runner: QueryRunner): Promise<void> {
  if (local.has(dataSource)) return;
  const rows = (await runner.query("SHOW VARIABLES LIKE 'wsrep_on'")) as { readonly Value: string }[];
  if (rows[0]?.Value === 'ON') {
    throw new LockConfigInvalidError(
      'withAdvisoryLock() uses GET_LOCK, which on Galera (wsrep_on) is known to one node only. Nothing was done. Use @Locked ' +
        'with typeormStore().',
    );
  }
  local.add(dataSource);
}

async function selectNumber(
  runner: QueryRunner,
  expression: string,
  parameters: unknown[],
): Promise<number | null> {
  const rows = (await runner.query(`SELECT ${expression} AS outcome`, parameters)) as {
    readonly outcome: unknown;
  }[];
  const value = rows[0]?.outcome;
  return value == null ? null : Number(value);
}

/**
 * Lock names are global to the server, so the name includes the database. Never change it: during a deploy, the old and
 * the new version would each admit an owner.
 */
function nameOf({ manager }: QueryRunner, key: string): string {
  const { database } = dataSourceOf(manager).driver;
  const digest = createHash('sha256')
    .update(`${database ?? ''}\0${key}`)
    .digest('hex');
  return `lk:${digest.slice(0, DIGEST_CHARACTERS)}`;
}

const LOCKS: Readonly<Record<Dialect, AdvisoryLock>> = {
  postgres: postgresAdvisoryLock,
  mysql: mysqlNamedLock,
  sqlite: () => {
    throw new LockConfigInvalidError(
      'withAdvisoryLock() needs locks by name, which SQLite does not have. Nothing was done. A transaction of a guarded ' +
        'DataSource is the only writer of the file from its beginning, and @Locked or withLock() lock by name.',
    );
  },
};
