import { LockConfigInvalidError, systemClock, withinTime, onResponseTimeout } from '../core/index.js';
import type { OwnSession, SqlDatabase, SqlPool } from './connection.js';
import { prepareMysqlSession } from './drivers/index.js';
import { cut, type ServerConnection } from './server-connection.js';
import { countdown, driverCode, isReadOnly, retryTransient } from './transient.js';

export interface OwnConnectionOptions {
  /** The most connections to a server; SQLite always has one. */
  readonly poolSize: number;
  /** For all attempts to connect together. */
  readonly timeoutMs?: number;
}

/** Dropping a connection costs more than waiting for a server that is only slow. */
const MIN_TIMEOUT_MS = 1_000;
const OPEN_RETRY_MS = 2_000;
const CREATE_TIMEOUT_MS = 30_000;
const OPEN_TIMEOUT_MS = 15_000;
/** Two processes created the same thing at the same moment, and the server refused one of them. */
const CREATED_BY_OTHERS = /^(?:23505|42P07|42710|XX000|ER_TABLE_EXISTS_ERROR)$/;

/**
 * A few connections of our own to the application's database, opened at the first use.
 *
 * Statements on them commit by themselves, never join a transaction of the application, and never take a connection out of
 * its pool.
 */
export class OwnConnections {
  #opened: Promise<SqlPool> | undefined;
  #closed = false;

  /** @throws {LockConfigInvalidError} `poolSize` is no number of connections */
  constructor(
    private readonly database: SqlDatabase,
    readonly poolSize: number,
  ) {
    if (Number.isInteger(poolSize) && poolSize > 0) return;
    throw new LockConfigInvalidError(
      `poolSize is ${String(poolSize)}. Write a number of connections, at least 1.`,
    );
  }

  /**
   * Runs `work` on one of them, and again while the database asks for it. The time includes the wait for a connection, and
   * nothing is begun once it is over: nobody listens any more.
   */
  async run<T>(
    timeoutMs: number,
    work: (session: OwnSession, remainingMs: number) => Promise<T>,
  ): Promise<T> {
    const remainingMs = countdown(timeoutMs);
    const opened = await this.open();
    const run = (session: OwnSession): Promise<T> => work(session, remainingMs());
    const runOnMysql: typeof run = (session) => prepareMysqlSession(session).then(() => run(session));
    const attempt = this.database.dialect === 'mysql' ? runOnMysql : run;
    return retryTransient(remainingMs(), () => inOwnSession(opened, remainingMs(), attempt));
  }

  /** Opened again when that failed. Later the pool itself replaces what breaks. */
  open(): Promise<SqlPool> {
    if (this.#closed) return Promise.reject(new Error('its connections to the database have been closed'));
    this.#opened ??= openOwnConnection(this.database, { poolSize: this.poolSize }).catch((error: unknown) => {
      this.#opened = undefined;
      throw error;
    });
    return this.#opened;
  }

  /** Twice is harmless. */
  async close(): Promise<void> {
    this.#closed = true;
    const opening = this.#opened;
    this.#opened = undefined;
    const opened = await opening?.catch(() => undefined); // it never opened
    await opened?.close();
  }
}

/** Opens a pool, which the caller closes. */
export async function openOwnConnection(
  database: SqlDatabase,
  { poolSize, timeoutMs = OPEN_TIMEOUT_MS }: OwnConnectionOptions,
): Promise<SqlPool> {
  const opening = retryTransient(OPEN_RETRY_MS, () => database.openPool(poolSize));
  try {
    return await withinTime(systemClock, timeoutMs, () => opening);
  } catch (error) {
    opening.then((late) => late.close()).catch(() => undefined); // the first error says more
    throw error;
  }
}

const usedConnections = new WeakSet<ServerConnection>();

/**
 * Runs `work` on one connection of `own`. Nothing is begun once `timeoutMs` have passed, and a connection that has not
 * answered by then (after a second at the least) is dropped, so that a half-open one is not handed to the next caller;
 * `work` then rejects, and what its statement came to is unknown.
 *
 * After a switchover, pooled connections still lead to the old, read-only primary. Each is dropped when it rejects a write, and
 * `work` is retried until a new connection has been tried.
 */
async function inOwnSession<T>(
  own: SqlPool,
  timeoutMs: number,
  work: (session: OwnSession) => Promise<T>,
): Promise<T> {
  const remainingMs = countdown(timeoutMs);
  const session = await own.acquire();
  const { connection } = session;
  const isReused = usedConnections.has(connection);
  usedConnections.add(connection);
  const answered = onResponseTimeout(Math.max(timeoutMs, MIN_TIMEOUT_MS), () => cut(connection));
  try {
    if (remainingMs() < 0) throw new Error('no time was left when there was a connection to the database');
    return await work(session);
  } catch (error) {
    if (!isReadOnly(error)) throw error;
    cut(connection);
    if (!isReused) throw error;
  } finally {
    answered();
    session.release();
  }
  return inOwnSession(own, remainingMs(), work);
}

/** Runs each `CREATE … IF NOT EXISTS` on a connection of its own, also where several processes start together. */
export async function createOnce(database: SqlDatabase, statements: readonly string[]): Promise<void> {
  const own = new OwnConnections(database, 1);
  const create = (statement: string): Promise<unknown> =>
    own.run(CREATE_TIMEOUT_MS, (session) => session.query(statement));
  try {
    for (const statement of statements)
      await create(statement).catch((error: unknown) => {
        if (!CREATED_BY_OTHERS.test(driverCode(error))) throw error;
        return create(statement);
      });
  } finally {
    await own.close();
  }
}
