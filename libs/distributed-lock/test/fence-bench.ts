// A fixture for the unit tests of the fence: its table in SQLite, and a record of the statements that it gets.

import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { fenceTableSql } from '../src/sql/fence/index.js';
import { type SqlDatabase, sqlDatabase, type SqlSession } from '../src/sql/index.js';
import { removeDatabaseFolder } from './database-folder.js';

/** All pools share one synchronous connection, so background work has ended after one turn of the event loop. */
export interface FenceBench {
  readonly database: SqlDatabase;
  readonly session: SqlSession;
  /** Another process: its statements are not recorded. */
  readonly other: SqlSession;
  /** Returns the statements since the last call. */
  take(): string[];
  /** Runs `work` once, just before the next statement that matches. */
  before(pattern: RegExp, work: () => unknown): void;
  keys(): Promise<string[]>;
  close(): Promise<void>;
}

export async function fenceBench(): Promise<FenceBench> {
  const folder = mkdtempSync(join(tmpdir(), 'fence-'));
  const file = sqlDatabase(`sqlite:${join(folder, 'app.db')}`);
  const pool = await file.openPool(1);
  const other = await pool.acquire();
  for (const sql of ['PRAGMA synchronous = OFF', ...fenceTableSql(file)]) await other.query(sql);
  const statements: string[] = [];
  let next: { pattern: RegExp; work: () => unknown } | undefined;
  const session = {
    connection: other.connection,
    release: () => undefined,
    async query(sql: string, parameters?: unknown[]) {
      statements.push(sql);
      if (next?.pattern.test(sql)) {
        const { work } = next;
        next = undefined;
        await work();
      }
      return other.query(sql, parameters);
    },
  };
  const shared = { acquire: () => Promise.resolve(session), close: () => Promise.resolve() };
  return {
    database: { ...file, openPool: () => Promise.resolve(shared) },
    session,
    other,
    take: () => statements.splice(0),
    before: (pattern, work) => void (next = { pattern, work }),
    async keys() {
      const rows = (await other.query('SELECT key FROM lock_fence ORDER BY 1')) as { key: string }[];
      return rows.map(({ key }) => key);
    },
    close: () => pool.close().then(() => removeDatabaseFolder(folder)),
  };
}
