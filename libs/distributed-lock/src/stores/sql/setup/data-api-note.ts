// Finds our tables that a data API, such as that of Supabase or Neon, could serve to its clients. inspect-database.ts
// calls it for `doctor`.

import { FENCE_TABLE } from '../../../sql/fence/index.js';
import { isMissingOrDenied, tableIn, type OwnSession, type SqlDatabase } from '../../../sql/index.js';
import { DEFAULT_IDEMPOTENCY_TABLE, journalTableOf } from '../idempotency-table/index.js';
import { DEFAULT_LEASE_TABLE, PROCESS_TABLE } from '../lease-table/index.js';

const OPEN_TABLES = `
  SELECT string_agg(DISTINCT relname::text, ', ') AS tables, string_agg(DISTINCT rolname::text, ', ') AS roles
  FROM unnest($1::text[]) AS ours JOIN pg_class c ON c.oid = to_regclass(ours) CROSS JOIN pg_roles r
  WHERE rolname IN ('anon', 'anonymous', 'authenticated') AND NOT relrowsecurity
    AND has_schema_privilege(r.oid, relnamespace, 'USAGE')
    AND has_table_privilege(r.oid, c.oid, 'SELECT, INSERT, UPDATE, DELETE')`;

/** Undefined if no table is open. It is only a note, because a role's name does not prove that an API uses it. */
export async function dataApiNote(session: OwnSession, database: SqlDatabase): Promise<string | undefined> {
  if (database.dialect !== 'postgres') return undefined;
  const names = [
    DEFAULT_LEASE_TABLE,
    PROCESS_TABLE,
    FENCE_TABLE,
    DEFAULT_IDEMPOTENCY_TABLE,
    journalTableOf(database).name,
  ];
  const [open] = (await session
    .query(OPEN_TABLES, [names.map((name) => tableIn(database, name))])
    .catch((error: unknown) => {
      if (!isMissingOrDenied(error)) throw error;
      return [];
    })) as readonly Readonly<Record<'tables' | 'roles', string | null>>[];
  if (!open?.tables) return undefined;
  return (
    `opens the tables ${open.tables} to these roles: ${open.roles}. If a data API serves this schema, its clients may read ` +
    'stored results, or change locks. See node_modules/nestjs-distributed-lock/docs/production/hosting.md#close-our-tables-to-a-data-api'
  );
}
