// The interfaces through which the SQL stores and the fence reach a database. The drivers and the TypeORM integration
// implement them.

import type { TablePlace } from '../text/dialect.js';
import { cut, type ServerConnection } from './server-connection.js';

/** One connection or transaction that runs SQL. Placeholders are `$1` on PostgreSQL, and `?` elsewhere. */
export interface SqlSession {
  /** Resolves with the rows. A MySQL write resolves with `{ affectedRows, insertId }`. Errors carry the driver's `code`. */
  query(sql: string, parameters?: unknown[]): Promise<unknown>;
  /** Like `query`, for a constant text that is worth planning only once per connection. */
  prepared?(sql: string, parameters?: unknown[]): Promise<unknown>;
  /**
   * Present if the session pipelines its statements. False unless `sql` returns one row that meets `condition`. The
   * transaction has then failed, and the server skips the statements that were sent with this one.
   */
  requireRow?(sql: string, parameters: unknown[], condition: string): Promise<boolean>;
  /** Sends `sql` in the round trip of COMMIT, which fails unless it returns one row. */
  requireRowAtCommit?(sql: string, parameters: unknown[]): Promise<unknown>;
}

/** A connection borrowed from a pool. Its statements autocommit. */
export type OwnSession = SqlSession & {
  /** The driver's connection. */
  readonly connection: ServerConnection;
  /** False if this connection cannot keep prepared statements, as behind a pooler. */
  readonly keepsPlans?: boolean;
  /** Returns the connection to its pool. A second call does nothing. */
  release(): void;
};

/** Connections that this package has opened. The application never uses them. */
export interface SqlPool {
  acquire(): Promise<OwnSession>;
  /** Does not wait for borrowed connections to be released. */
  close(): Promise<void>;
}

/** Where a database is and how to connect to it. It holds no connection, so there is nothing to close. */
export interface SqlDatabase extends TablePlace {
  /** The name of the database or its file, if the settings have one. */
  readonly name: string | undefined;
  /** Whether stores create their missing tables at boot. */
  readonly createsTables: boolean;
  /** Whether its URL selects advisory or named locks. */
  readonly sessionLocks?: boolean;
  /** @internal The pool or DataSource that supplies the settings. Stores with the same one can share statements. */
  readonly origin?: object;
  /** Opens a pool of at most `size` connections to the primary. Rejects if the first connection fails. */
  openPool(size: number): Promise<SqlPool>;
}

/** This timeout is also the longest wait for a free connection. It equals the longest timeout of the core. */
export const CONNECT_TIMEOUT_MS = 5_000;

/** Tests a new pool with its first connection, and closes it if that fails. */
export async function connected(pool: SqlPool): Promise<SqlPool> {
  try {
    (await pool.acquire()).release();
    return pool;
  } catch (error) {
    await pool.close();
    throw error;
  }
}

/** Runs a constant statement, as a prepared one if the session supports that. */
export function queryPrepared(session: SqlSession, sql: string, parameters?: unknown[]): Promise<unknown> {
  return session.prepared ? session.prepared(sql, parameters) : session.query(sql, parameters);
}

/** Reads the response to a MySQL write. */
export function affectedRows(response: unknown): number {
  return Number((response as { readonly affectedRows?: unknown }).affectedRows);
}

/** Never rejects. If ROLLBACK fails, it closes the connection, whose next user would otherwise join the transaction. */
export async function rollBackOrClose(session: OwnSession): Promise<void> {
  try {
    await session.query('ROLLBACK');
  } catch {
    cut(session.connection);
  }
}
