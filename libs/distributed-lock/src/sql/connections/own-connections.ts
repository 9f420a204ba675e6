// Runs statements on the library's own connections, with timeouts and retries. The SQL stores and the fence use it.

import { nextSequenceNumber, NumberRule, Opening, systemClock, withinTime } from '../../core/index.js';
import { Checkouts } from './checkouts.js';
import type { OwnSession, SqlDatabase, SqlPool, SqlSession } from './connection.js';
import { ConnectionTurns, type Priority } from './connection-turns.js';
import type { Dialect } from '../text/dialect.js';
import { SessionLimit } from './session-limit.js';
import { pauseSqliteRetry } from './sqlite-retries.js';
import { TimedSessions } from './timed-sessions.js';
import { countdown, driverCode, isTransient, retryTransient } from './transient.js';

export interface OwnConnectionOptions {
  /** The maximum number of connections to a server. SQLite always has one. */
  readonly poolSize: number;
  /** The timeout for all tries to connect together. */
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
  readonly #checkouts: Checkouts;
  readonly #turns: ConnectionTurns;
  readonly #sessions: TimedSessions;
  #closed = false;

  constructor(
    private readonly database: SqlDatabase,
    readonly poolSize: number,
    limit = new SessionLimit(database.dialect, poolSize),
  ) {
    this.#checkouts = new Checkouts(() => this.open().then((pool) => pool.acquire()), limit);
    this.#sessions = new TimedSessions(database.dialect, limit, this.#checkouts);
    // The driver of SQLite is synchronous, and all sessions share its connection.
    this.#turns = new ConnectionTurns(database.dialect === 'sqlite' ? Infinity : poolSize);
  }

  /** True while a further statement would have to wait for a connection. */
  get isFull(): boolean {
    return this.#turns.isFull;
  }

  /**
   * Runs `work` on one connection, and retries after transient errors. The timeout includes the wait for a connection.
   * No try starts after it, because the caller has stopped waiting.
   */
  async run<T>(
    timeoutMs: number,
    work: (session: OwnSession, remainingMs: number) => Promise<T>,
    priority: Priority = 'normal',
  ): Promise<T> {
    const remainingMs = countdown(timeoutMs);
    const request = { issuedAt: nextSequenceNumber(), isRenewal: priority === 'renewal', remainingMs };
    try {
      // After a refused login, the checkout decides when the next one is due.
      if (!this.#checkouts.isRefused) await this.open();
    } catch (error) {
      this.#checkouts.noteIfRefusal(error);
      throw error;
    }
    const run = (session: OwnSession): Promise<T> => work(session, remainingMs());
    const inSession = (): Promise<T> => this.#sessions.run(request, run);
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
    this.#checkouts.close();
    const opened = await this.#opening.take();
    await opened?.close();
  }
}

const backgroundLimits = new WeakMap<SqlDatabase, SessionLimit>();

/** A connection for one run of a periodic task, which closes it. The sessions that earlier runs have dropped still count. */
export function backgroundConnection(database: SqlDatabase): OwnConnections {
  const limit = backgroundLimits.getOrInsertComputed(database, () => new SessionLimit(database.dialect, 1));
  return new OwnConnections(database, 1, limit);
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

function retryOn<T>({ dialect }: SqlDatabase, timeoutMs: number, tryOnce: () => Promise<T>): Promise<T> {
  return retryTransient(timeoutMs, tryOnce, isTransient, dialect === 'sqlite' ? pauseSqliteRetry : undefined);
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
