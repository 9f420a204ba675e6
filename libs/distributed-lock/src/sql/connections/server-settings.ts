// Reads the settings of a server, and picks those that a list calls risky. The boot and `doctor` use it.

import type { Dialect } from '../text/dialect.js';
import type { SqlSession } from './connection.js';

/** The values as the server prints them. A setting that it lacks is undefined. */
type Settings = Readonly<Record<string, string | undefined>>;

/**
 * Which values to read on MySQL. Our own sessions override some, so they read the global ones. On PostgreSQL, the
 * session's values are always read, because they include those of its role and database.
 */
export type SettingsScope = 'SESSION' | 'GLOBAL';

export interface RiskySetting {
  readonly name: string;
  /** Another setting that `isRisky` reads. */
  readonly dependsOn?: string;
  readonly isRisky: (value: string, settings: Settings) => boolean;
  readonly consequence: string;
  readonly fix: string;
}

export interface Risk {
  /** Continues a sentence whose subject is the database, as "has fsync = off" does. */
  readonly sign: string;
  readonly consequence: string;
  readonly fix: string;
}

/** Never rejects, because a host may hide its settings. */
export async function riskySettings(
  session: SqlSession,
  dialect: Dialect,
  scope: SettingsScope,
  candidates: readonly RiskySetting[],
): Promise<readonly Risk[]> {
  if (candidates.length === 0) return [];
  const names = candidates.flatMap(({ name, dependsOn }) => (dependsOn ? [name, dependsOn] : name));
  const settings = await readSettings(session, dialect, scope, names).catch((): Settings => ({}));
  return candidates.flatMap(({ name, isRisky, consequence, fix }) => {
    const value = settings[name];
    return value !== undefined && isRisky(value, settings)
      ? { sign: `has ${name} = ${value}`, consequence, fix }
      : [];
  });
}

/** Both statements skip a setting that the server lacks. */
async function readSettings(
  session: SqlSession,
  dialect: Dialect,
  scope: SettingsScope,
  names: readonly string[],
): Promise<Settings> {
  const list = names.map((name) => `'${name}'`).join(', ');
  const sql =
    dialect === 'postgres'
      ? `SELECT name, setting FROM pg_settings WHERE name IN (${list})`
      : `SHOW ${scope} VARIABLES WHERE Variable_name IN (${list})`;
  const rows = (await session.query(sql)) as readonly Readonly<Record<string, string>>[];
  return Object.fromEntries(rows.map((row) => Object.values(row) as [string, string]));
}
