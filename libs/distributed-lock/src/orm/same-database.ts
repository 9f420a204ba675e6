// Checks that two connections reach the same table. `FencedDatabase` uses it to compare its own connections with those
// of the adapter.

import { LockConfigInvalidError } from '../core/index.js';
import { type SqlSession, tableIn, type TablePlace } from '../sql/index.js';

/** The table that a name resolves to on one connection. */
export interface TableIdentity {
  /** Differs between a primary and its replica. */
  readonly server: string;
  readonly database: string;
  /** Null on MySQL, and if the table is missing. */
  readonly schema: string | null;
}

const IDENTITY_ON_POSTGRES = `SELECT extract(epoch FROM pg_postmaster_start_time())::text AS server, current_database()::text AS database,
  (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass($1::text)) AS schema`;
const IDENTITY_ON_MYSQL =
  "SELECT CONCAT_WS(' ', @@hostname, @@port, @@server_id, @@datadir) AS server, DATABASE() AS `database`";

export async function identify(
  session: SqlSession,
  place: TablePlace,
  table: string,
): Promise<TableIdentity> {
  const rows = await (place.dialect === 'postgres'
    ? session.query(IDENTITY_ON_POSTGRES, [tableIn(place, table)])
    : session.query(IDENTITY_ON_MYSQL));
  const [{ server, database, schema }] = rows as [TableIdentity];
  return { server, database, schema: schema ?? null };
}

/** @param option where the user has configured `own` */
export function requireSameTable(
  table: string,
  option: string,
  own: TableIdentity,
  application: TableIdentity,
): void {
  const difference = (['server', 'database', 'schema'] as const).find(
    (part) => own[part] !== application[part],
  );
  if (!difference) return;
  const names =
    difference === 'server' ? '' : ` (${own[difference]} and ${application[difference] ?? 'one without it'})`;
  throw new LockConfigInvalidError(
    `${option} and the adapter use different ${difference}s for the table ${table}${names}. Give both the same ${difference}.`,
  );
}
