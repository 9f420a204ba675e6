// Opens a `SqlPool` on `better-sqlite3` or `libsql`, for `sqlDatabase()` and the TypeORM integration.

import { mkdir } from 'node:fs/promises';
import { dirname } from 'node:path';

import { LockConfigInvalidError } from '../../core/index.js';
import type { OwnSession, SqlPool } from '../connections/connection.js';
import { settleStatements, type SqliteHandle, type SqliteStatement } from './sqlite-handle.js';

/** The class that `better-sqlite3` and `libsql` export. */
export type SqliteDriver = new (file: string, options: object) => SqliteHandle;

interface SqliteSettings {
  readonly file: string;
  /** For the driver's constructor. */
  readonly options?: object;
  /** Runs before any statement of ours. */
  readonly prepare?: (handle: SqliteHandle) => Promise<void>;
}

const CACHED_STATEMENTS = 100;

/** The driver is synchronous, so all sessions share one connection. */
export async function openSqlite(
  Database: SqliteDriver,
  { file, options, prepare }: SqliteSettings,
): Promise<SqlPool> {
  await mkdir(dirname(file), { recursive: true });
  const handle = new Database(file, { ...options, timeout: 0 });
  try {
    await prepare?.(handle);
    // Waiting inside a synchronous driver would block the event loop, and with it every renewal of this process.
    handle.pragma('busy_timeout = 0');
    // If a power cut undid a commit, the same token would be issued twice.
    handle.pragma('synchronous = FULL');
    settleStatements(handle);
  } catch (error) {
    handle.close();
    throw error;
  }
  return new SqlitePool(handle);
}

class SqlitePool implements SqlPool, OwnSession {
  /** There is no socket to watch or close. */
  readonly connection = { on: (): void => undefined };
  readonly #statements = new Map<string, SqliteStatement>();
  #closed = false;

  constructor(private readonly handle: SqliteHandle) {}

  acquire(): Promise<OwnSession> {
    return Promise.resolve(this);
  }

  release(): void {
    // The connection is shared.
  }

  query(sql: string, parameters: unknown[] = []): Promise<unknown> {
    return new Promise((resolve) => resolve(this.#run(sql, parameters)));
  }

  close(): Promise<void> {
    this.#closed = true;
    this.#statements.clear();
    this.handle.close();
    return Promise.resolve();
  }

  #run(sql: string, parameters: unknown[]): unknown {
    if (this.#closed) throw new Error('the connection to the database has been closed');
    const statement = this.#statements.get(sql) ?? this.handle.prepare(sql);
    if (this.#statements.size >= CACHED_STATEMENTS) this.#statements.clear();
    this.#statements.set(sql, statement);
    const values = parameters.map((value) => (typeof value === 'boolean' ? Number(value) : value));
    if (statement.reader) return statement.all(...values);
    statement.run(...values);
    return [];
  }
}

/** @throws {LockConfigInvalidError} a second connection would see another database */
export function requireSqliteFile(file: string): void {
  if (file !== '' && !/:memory:|mode=memory/.test(file)) return;
  throw new LockConfigInvalidError(
    `The in-memory database ${JSON.stringify(file)} cannot keep locks or fences: they need a ` +
      'connection of their own, which would see another database. Use a file.',
  );
}
