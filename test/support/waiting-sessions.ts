import { setImmediate as tick, setTimeout as sleep } from 'node:timers/promises';

import type { DataSource } from 'typeorm';

import type { TestDatabase } from './databases.js';

/** Counts the sessions that wait for a lock; null where one transaction can be open: no session waits in the database. */
const WAITING: Readonly<Record<TestDatabase['dialect'], string | null>> = {
  sqlite: null,
  postgres: 'SELECT count(DISTINCT pid) AS waiting FROM pg_locks WHERE NOT granted',
  mysql: "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'",
};
/** A synchronous driver has done by then whatever it can do. */
export const SYNCHRONOUS_TURNS = 20;
const LOOK_EVERY_MS = 4;

/** Counts the sessions of the server that wait for another one, as `source` sees them; null on SQLite. */
export function waitingSessionsOf(
  dialect: TestDatabase['dialect'],
  source: DataSource,
): (() => Promise<number>) | null {
  const sql = WAITING[dialect];
  if (sql === null) return null;
  return async () => {
    const [row] = await source.query<{ waiting?: unknown; Value?: unknown }[]>(sql);
    return Number(row?.waiting ?? row?.Value);
  };
}

/** Resolves once `count` sessions wait for others; on SQLite, once a writer has found the file locked. */
export async function untilSessionsWait(
  dialect: TestDatabase['dialect'],
  source: DataSource,
  count: number,
): Promise<void> {
  const waiting = waitingSessionsOf(dialect, source);
  if (waiting) while ((await waiting()) < count) await sleep(LOOK_EVERY_MS);
  else for (let turn = 0; turn < SYNCHRONOUS_TURNS; turn += 1) await tick();
}
