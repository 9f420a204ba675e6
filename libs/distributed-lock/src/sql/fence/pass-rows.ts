// Remembers in rows of `lock_fence` that a database has passed a check of the boot.

import type { PassFlag } from '../../core/index.js';
import type { SqlDatabase, SqlSession } from '../connections/connection.js';
import { quoteName, textLiteral } from '../text/dialect.js';
import { NO_STORE, subjectKey } from './claim-rows.js';
import { fenceTable } from './fence-table.js';

/** One pass flag for all `subjects`, so that one statement writes them. */
export function passRows(database: SqlDatabase, session: SqlSession, subjects: readonly string[]): PassFlag {
  const { dialect } = database;
  const [table, key] = [fenceTable(database), quoteName(dialect, 'key')];
  // Sorted, so that replicas that boot together lock the rows in the same order.
  const keys = [...new Set(subjects)]
    .sort()
    .map((subject) => textLiteral(dialect, subjectKey(`passed ${subject}`)));
  return {
    async exists(): Promise<boolean> {
      const rows = await session.query(`SELECT 1 FROM ${table} WHERE ${key} IN (${keys.join(', ')})`);
      return (rows as readonly unknown[]).length === keys.length;
    },
    write(): Promise<unknown> {
      const rows = keys.map((one) => `(${one}, '${NO_STORE}', 0, '')`).join(', ');
      const keep = dialect === 'mysql' ? 'ON DUPLICATE KEY UPDATE token = token' : 'ON CONFLICT DO NOTHING';
      return session.query(`INSERT INTO ${table} (${key}, store_id, token, owner_id) VALUES ${rows} ${keep}`);
    },
  };
}
