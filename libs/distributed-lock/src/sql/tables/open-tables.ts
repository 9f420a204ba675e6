// Finds our tables that a data API, such as that of Supabase or Neon, could serve to its clients. The stores and the
// fences call it at boot, and so does `doctor`.

import { LockConfigInvalidError } from '../../core/index.js';
import type { SqlSession } from '../connections/connection.js';
import { tableIn, type TablePlace } from '../text/dialect.js';
import { isMissingOrDenied } from './table-check.js';

/** Each check covers all of them, so that one REVOKE is enough. */
const DEFAULT_TABLES = [
  'lock_lease',
  'lock_process',
  'lock_fence',
  'idempotency_record',
  'idempotency_record_journal',
];

/** Each of our tables has one of these columns. A table of the application may have one of our default names. */
const OUR_COLUMNS = "'token', 'posted_us', 'taken_over', 'due_at_us'";

const OPEN_TABLES = `
  SELECT current_database()::text AS database, string_agg(DISTINCT c.oid::regclass::text, ', ') AS tables,
    string_agg(DISTINCT rolname::text, ', ') AS roles
  FROM pg_class c CROSS JOIN pg_roles r
  WHERE c.oid = ANY (ARRAY(SELECT to_regclass(name)::oid FROM unnest($1::text[]) AS name)) AND NOT relrowsecurity
    AND EXISTS (SELECT 1 FROM pg_attribute WHERE attrelid = c.oid AND attname IN (${OUR_COLUMNS}))
    AND rolname IN ('anon', 'anonymous', 'authenticated') AND rolname <> session_user
    AND has_schema_privilege(r.oid, relnamespace, 'USAGE')
    AND has_table_privilege(r.oid, c.oid, 'SELECT, INSERT, UPDATE, DELETE')`;

type Session = Pick<SqlSession, 'query'>;
type OpenTables = Readonly<Record<'database' | 'tables' | 'roles', string | null>>;

/**
 * Describes the open tables and their fix. Undefined if no table is open. We never revoke anything ourselves, because
 * the application's transactions may switch to one of these roles.
 *
 * @param table a table of ours that may have been renamed
 */
export async function openTablesMistake(
  session: Session,
  place: TablePlace,
  table?: string,
): Promise<string | undefined> {
  if (place.dialect !== 'postgres') return undefined;
  const names = [...DEFAULT_TABLES, ...(table ? [table] : [])].map((name) => tableIn(place, name));
  const [open] = (await session.query(OPEN_TABLES, [names]).catch((error: unknown) => {
    if (!isMissingOrDenied(error)) throw error;
    return [];
  })) as readonly OpenTables[];
  if (!open?.tables) return undefined;
  return (
    `The database "${open.database}" opens our tables to these roles of a data API: ${open.roles}. Its clients could read ` +
    `stored results, or change locks. As the tables' owner, run: REVOKE ALL ON ${open.tables} FROM PUBLIC, ${open.roles}; ` +
    'If your transactions switch to such a role, or if it inherits its access, add a policy instead: ' +
    'node_modules/nestjs-distributed-lock/docs/reference/hosting-limits.md#transactions-that-switch-their-role'
  );
}

/** @throws {LockConfigInvalidError} a table is open. The message has the REVOKE */
export async function requireClosedTables(
  session: Session,
  place: TablePlace,
  table?: string,
): Promise<void> {
  const mistake = await openTablesMistake(session, place, table);
  if (mistake) throw new LockConfigInvalidError(mistake);
}
