// Counts the rows that a server reads from the tables of one database.
import type { DataSource } from 'typeorm';

import type { TestDatabase } from './databases.js';
import { until } from './eventually.js';

/** The rows that were read from each table. */
export type RowsRead = Readonly<Record<string, number>>;

const STATEMENTS = {
  postgres: {
    others: `SELECT 1 FROM pg_stat_activity
      WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()`,
    totals: 'SELECT relname AS name, seq_tup_read + idx_tup_fetch AS total FROM pg_stat_user_tables',
  },
  mysql: {
    others: 'SELECT 1 FROM information_schema.PROCESSLIST WHERE db = DATABASE() AND id <> CONNECTION_ID()',
    totals: `SELECT table_name AS name, rows_read AS total FROM information_schema.TABLE_STATISTICS
      WHERE table_schema = DATABASE()`,
  },
};

/**
 * For PostgreSQL 15 or newer, and MariaDB with `userstat`. `work` has to close all its connections, because a session
 * may report its reads only when it ends.
 */
export async function rowsReadBy(database: TestDatabase, work: () => Promise<unknown>): Promise<RowsRead> {
  const { others, totals } = STATEMENTS[database.dialect as keyof typeof STATEMENTS];
  const observer: DataSource = await database.connect({ poolSize: 1 });
  const read = async (): Promise<Map<string, number>> => {
    await until('all sessions have ended', async () => (await observer.query(others)).length === 0);
    const rows = await observer.query<{ name: string; total: string }[]>(totals);
    return new Map(rows.map(({ name, total }) => [name, Number(total)]));
  };
  try {
    const before = await read();
    await work();
    const after = [...(await read())];
    return Object.fromEntries(after.map(([name, total]) => [name, total - (before.get(name) ?? 0)]));
  } finally {
    await observer.destroy();
  }
}
