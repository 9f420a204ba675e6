// Reads from the catalog which tables have the write trigger. `doctor` and the TypeORM guard's self-test call it.

import type { SqlSession } from '../connections/connection.js';
import type { Dialect } from '../text/dialect.js';

export interface InstalledTrigger {
  readonly schema: string;
  readonly table: string;
  /** Whether the table's name alone refers to it in this session. */
  readonly isInDefaultSchema: boolean;
  readonly state: 'rejecting' | 'observing' | 'disabled';
}

interface CatalogRow {
  readonly in_schema: string;
  readonly on_table: string;
  readonly is_default: unknown;
  readonly state: InstalledTrigger['state'];
}

/** Each kind of write trigger has exactly one part that checks updates. */
const CATALOG: Readonly<Record<Dialect, string>> = {
  postgres: `
    SELECT n.nspname AS in_schema, c.relname AS on_table, pg_table_is_visible(c.oid) AS is_default,
      CASE WHEN t.tgenabled NOT IN ('O', 'A') THEN 'disabled'
        WHEN p.prosrc LIKE '%RAISE WARNING%' THEN 'observing' ELSE 'rejecting' END AS state
    FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace
      JOIN pg_proc p ON p.oid = t.tgfoid
    WHERE t.tgname IN ('lock_guard_rows', 'lock_guard_update') AND t.tgparentid = 0`,
  mysql: `
    SELECT DISTINCT EVENT_OBJECT_SCHEMA AS in_schema, EVENT_OBJECT_TABLE AS on_table, 1 AS is_default, 'rejecting' AS state
    FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = DATABASE() AND TRIGGER_NAME LIKE 'lock_guard_update_%'`,
  sqlite: `
    SELECT DISTINCT 'main' AS in_schema, tbl_name AS on_table, 1 AS is_default, 'rejecting' AS state
    FROM sqlite_master WHERE type = 'trigger' AND name LIKE 'lock_guard_update_%'`,
};

/**
 * The triggers of the session's database. MySQL and MariaDB silently omit those that the user may not see. PostgreSQL fails
 * if the user may not read its catalog.
 */
export async function installedTriggers(
  session: SqlSession,
  dialect: Dialect,
): Promise<readonly InstalledTrigger[]> {
  const rows = (await session.query(`${CATALOG[dialect]} ORDER BY 1, 2`)) as readonly CatalogRow[];
  return rows.map((row) => ({
    schema: row.in_schema,
    table: row.on_table,
    isInDefaultSchema: Number(row.is_default) === 1,
    state: row.state,
  }));
}
