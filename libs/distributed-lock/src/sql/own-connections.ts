// Runs statements on the library's own connections, with timeouts and retries. The SQL stores and the fence use it.

import { NumberRule, Opening, systemClock, withinTime, onResponseTimeout } from '../core/index.js';
import type { OwnSession, SqlDatabase, SqlPool, SqlSession } from './connection.js';
import { ConnectionTurns, noFreeConnection, type Priority } from './connection-turns.js';
import type { Dialect } from './dialect.js';
import { prepareMysqlSession } from './drivers/index.js';
import { cut, type ServerConnection } from './server-connection.js';
import { pauseSqliteRetry } from './sqlite-retries.js';
import { withResetAdvice } from './test-resets.js';
import { countdown, driverCode, isReadOnly, isTransient, retryTransient } from './transient.js';

export interface OwnConnectionOptions {
  /** The maximum number of connections to a server. SQLite always has one. */
  readonly poolSize: number;
  /** The timeout for all connection attempts together. */
  readonly timeoutMs?: number;
}

/** The option `poolSize` of the SQL stores. */
export const POOL_SIZE_RULE = new NumberRule('poolSize', {
  type: 'number',
  whole: true,
  default: 4,
  atLeast: 1,
  atMost: Infinity,
});

/** Dropping a connection costs more than waiting for a server that is only slow. */
const MIN_TIMEOUT_MS = 1_000;
const OPEN_RETRY_MS = 2_000;
const CREATE_TIMEOUT_MS = 30_000;
const OPEN_TIMEOUT_MS = 15_000;
/** Two processes created the same object concurrently, and the server rejected one of them. */
const CREATED_BY_OTHERS = /^(?:23505|42P07|42710|XX000|ER_TABLE_EXISTS_ERROR)$/;

/**
 * A few connections of our own to the application's database, opened at the first use.
 *
 * Statements on them autocommit, never join a transaction of the application, and never take a connection from its
 * pool.
 */
export class OwnConnections {
  readonly #opening = new Opening(() => openOwnConnection(this.database, { poolSize: this.poolSize }));
  readonly #turns: ConnectionTurns;
  #closed = false;

  constructor(
    private readonly database: SqlDatabase,
    readonly poolSize: number,
  ) {
    // The driver of SQLite is synchronous, and all sessions share its connection.
    this.#turns = new ConnectionTurns(database.dialect === 'sqlite' ? Infinity : poolSize);
  }

  /** True while a further statement would have to wait for a connection. */
  get isFull(): boolean {
    return this.#turns.isFull;
  }

  /**
   * Runs `work` on one connection, and retries after transient errors. The timeout includes the wait for a connection.
   * No attempt starts after it, because the caller has stopped waiting.
   */
  async run<T>(
    timeoutMs: number,
    work: (session: OwnSession, remainingMs: number) => Promise<T>,
    priority: Priority = 'normal',
  ): Promise<T> {
    const remainingMs = countdown(timeoutMs);
    const opened = await this.open();
    const run = (session: OwnSession): Promise<T> => work(session, remainingMs());
    const runOnMysql: typeof run = (session) => prepareMysqlSession(session).then(() => run(session));
    const attempt = this.database.dialect === 'mysql' ? runOnMysql : run;
    const inSession = (): Promise<T> => inOwnSession(opened, remainingMs(), attempt);
    return retryOn(this.database, remainingMs(), () => this.#turns.run(priority, remainingMs, inSession));
  }

  /** Opens the pool, or tries again if that has failed. Once open, the pool replaces broken connections itself. */
  open(): Promise<SqlPool> {
    if (this.#closed) return Promise.reject(new Error('its connections to the database have been closed'));
    return this.#opening.get();
  }

  /** A second call does nothing. */
  async close(): Promise<void> {
    this.#closed = true;
    const opened = await this.#opening.take();
    await opened?.close();
  }
}

/** Opens a pool, which the caller closes. */
export async function openOwnConnection(
  database: SqlDatabase,
  { poolSize, timeoutMs = OPEN_TIMEOUT_MS }: OwnConnectionOptions,
): Promise<SqlPool> {
  const opening = retryOn(database, OPEN_RETRY_MS, () => database.openPool(poolSize));
  try {
    return await withinTime(systemClock, timeoutMs, () => opening);
  } catch (error) {
    opening.then((late) => late.close()).catch(() => undefined); // the first error is the one to report
    throw error;
  }
}

function retryOn<T>({ dialect }: SqlDatabase, timeoutMs: number, attempt: () => Promise<T>): Promise<T> {
  return retryTransient(timeoutMs, attempt, isTransient, dialect === 'sqlite' ? pauseSqliteRetry : undefined);
}

const usedConnections = new WeakSet<ServerConnection>();

/**
 * Runs `work` on one connection of `own`. It does not start once `timeoutMs` has passed. A connection that has not
 * responded by then (after at least a second) is dropped, so that the next caller does not get a half-open one. `work`
 * then rejects, and the outcome of its statement is unknown.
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
  const cancelTimeout = onResponseTimeout(Math.max(timeoutMs, MIN_TIMEOUT_MS), () => cut(connection));
  try {
    if (remainingMs() < 0) throw noFreeConnection();
    return await work(session);
  } catch (error) {
    if (!isReadOnly(error)) throw withResetAdvice(error);
    cut(connection);
    if (!isReused) throw error;
  } finally {
    cancelTimeout();
    session.release();
  }
  return inOwnSession(own, remainingMs(), work);
}

/** Runs each `CREATE … IF NOT EXISTS` on our own connection. It is safe if several processes start together. */
export async function createOnce(database: SqlDatabase, statements: readonly string[]): Promise<void> {
  const own = new OwnConnections(database, 1);
  const create = (statement: string): Promise<unknown> =>
    own.run(CREATE_TIMEOUT_MS, (session) => createUnlessPresent(session, database.dialect, statement));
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

const CREATE_INDEX = /^CREATE INDEX IF NOT EXISTS "(\w+)" ON (.+?) \(/;
const FIND_INDEX =
  'SELECT 1 FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid WHERE relname = $1::name AND indrelid = to_regclass($2)';

/**
 * Runs one `CREATE … IF NOT EXISTS`. For an index, PostgreSQL requires the table's owner and blocks all writes to the
 * table even if the index exists. So an existing index is left out, or a boot could stall the running replicas.
 */
export async function createUnlessPresent(
  session: Pick<SqlSession, 'query'>,
  dialect: Dialect,
  statement: string,
): Promise<void> {
  const names = dialect === 'postgres' && CREATE_INDEX.exec(statement)?.slice(1);
  const isPresent = names && ((await session.query(FIND_INDEX, names)) as unknown[]).length > 0;
  if (!isPresent) await session.query(statement);
}
