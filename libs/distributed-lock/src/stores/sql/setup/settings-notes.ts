// The notes of `doctor` about server settings that can lose an update or a charge. They are not findings, because test
// databases often have these settings, and an application may change some of them for its own sessions.

import type { Dialect, SqlSession } from '../../../sql/index.js';

/** The values as the server prints them. A setting that it lacks is undefined. */
type Settings = Readonly<Record<string, string | undefined>>;

interface RiskySetting {
  readonly name: string;
  readonly isRisky: (value: string, settings: Settings) => boolean;
  readonly consequence: string;
  readonly safeValue: string;
}

const LOSES_COMMITS = 'A crash can lose confirmed commits, and with them the record of a charge.';
const KEEPS_SNAPSHOTS =
  "A pooled connection of your application then keeps its snapshot, so a lock's owner can read an old row and overwrite a newer one.";

const RISKY_SETTINGS: Readonly<Record<Dialect, readonly RiskySetting[]>> = {
  postgres: [
    {
      name: 'synchronous_commit',
      isRisky: (value) => value === 'off',
      consequence: LOSES_COMMITS,
      safeValue: 'on',
    },
    { name: 'fsync', isRisky: (value) => value === 'off', consequence: LOSES_COMMITS, safeValue: 'on' },
  ],
  mysql: [
    { name: 'autocommit', isRisky: (value) => value === 'OFF', consequence: KEEPS_SNAPSHOTS, safeValue: '1' },
    {
      name: 'completion_type',
      isRisky: (value) => value === 'CHAIN',
      consequence: KEEPS_SNAPSHOTS,
      safeValue: 'NO_CHAIN',
    },
    {
      name: 'innodb_flush_log_at_trx_commit',
      isRisky: (value) => value === '0' || value === '2',
      consequence: LOSES_COMMITS,
      safeValue: '1',
    },
    {
      // Crash recovery rolls back a prepared transaction that the binary log lacks.
      name: 'sync_binlog',
      isRisky: (value, settings) => value !== '1' && settings['log_bin'] === 'ON',
      consequence: LOSES_COMMITS,
      safeValue: '1',
    },
  ],
  sqlite: [],
};

/** Each note continues a sentence that begins with the address of the database. */
export async function settingsNotes(session: SqlSession, dialect: Dialect): Promise<readonly string[]> {
  const risky = RISKY_SETTINGS[dialect];
  if (risky.length === 0) return [];
  const settings = await readSettings(session, dialect, [...risky.map(({ name }) => name), 'log_bin']);
  return risky.flatMap(({ name, isRisky, consequence, safeValue }) => {
    const value = settings[name];
    return value !== undefined && isRisky(value, settings)
      ? `has ${name} = ${value}. ${consequence} Set ${name} = ${safeValue}.`
      : [];
  });
}

/**
 * Both statements skip a setting that the server lacks. On MySQL, our session has values of its own, so the global ones
 * are read. On PostgreSQL, the session's values include those of its role and database.
 */
async function readSettings(
  session: SqlSession,
  dialect: Dialect,
  names: readonly string[],
): Promise<Settings> {
  const list = names.map((name) => `'${name}'`).join(', ');
  const sql =
    dialect === 'postgres'
      ? `SELECT name, setting FROM pg_settings WHERE name IN (${list})`
      : `SHOW GLOBAL VARIABLES WHERE Variable_name IN (${list})`;
  // A host may hide its settings, and a note must not change the exit code.
  const rows = (await session.query(sql).catch(() => [])) as readonly Readonly<Record<string, string>>[];
  return Object.fromEntries(rows.map((row) => Object.values(row) as [string, string]));
}
