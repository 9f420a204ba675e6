// Imports the optional driver package of a dialect, when a database that was given as a URL opens its pool.

import { missingPackageError, warnOfOldPeer } from '../../addresses/index.js';
import type { Dialect } from '../text/dialect.js';
import type { MysqlDriver } from './mysql.js';
import type { PgPoolClass } from './postgres.js';
import type { SqliteDriver } from './sqlite.js';

interface Drivers {
  readonly postgres: { readonly Pool: PgPoolClass };
  readonly mysql: MysqlDriver;
  readonly sqlite: SqliteDriver;
}

const PACKAGES = { postgres: 'pg', mysql: 'mysql2', sqlite: 'better-sqlite3' } as const;

/** The names are literals, so that bundlers include the drivers that are installed. */
const IMPORTS: Readonly<Record<Dialect, () => Promise<{ readonly default: unknown }>>> = {
  postgres: () => import('pg'),
  mysql: importMysql,
  // @ts-expect-error -- the package has no types
  sqlite: () => (import('better-sqlite3') as Promise<{ readonly default: unknown }>).catch(importLibsql),
};

/** `libsql` has the interface of `better-sqlite3`. Its name is no literal, so that no bundler requires it. */
function importLibsql(error: unknown): Promise<{ readonly default: unknown }> {
  if (!missingPackageError('', error)) throw error;
  const name = ['lib', 'sql'].join('');
  return (import(/* webpackIgnore: true */ name) as Promise<{ readonly default: unknown }>).catch(() => {
    throw error;
  });
}

/** Prefers `mysql2`. If neither package is installed, the error names `mysql2`. */
async function importMysql(): Promise<{ readonly default: unknown }> {
  try {
    return await import('mysql2');
  } catch (error) {
    if (!missingPackageError('', error)) throw error;
    // @ts-expect-error -- the package has no types
    const fallback = import('mysql') as Promise<{ readonly default: unknown }>;
    return fallback.catch((other: unknown) => {
      throw missingPackageError('', other) ? error : other;
    });
  }
}

/** @throws {LockConfigInvalidError} the package is not installed */
export async function loadDriver<D extends Dialect>(dialect: D): Promise<Drivers[D]> {
  warnOfOldPeer(PACKAGES[dialect]);
  try {
    return (await IMPORTS[dialect]()).default as Drivers[D];
  } catch (error) {
    throw missingPackageError(`A ${dialect} URL`, error) ?? error;
  }
}
