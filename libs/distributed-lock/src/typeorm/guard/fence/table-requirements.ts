// Checks that the tables and sessions of a database can reject a stale write, for example that each token column is NOT
// NULL. `SelfTest` calls it.

import type { DataSource } from 'typeorm';

import { warn } from '../../../core/index.js';
import type { Dialect } from '../../../sql/index.js';
import { type FencedEntity, readTokenStorages, type TokenStorage } from '../../fence/index.js';

export const MIGRATE_FIRST =
  'If that migration exists, run it before the boot, for example with migrationsRun: true. A lifecycle hook is too late';

export interface UnmetRequirement {
  readonly problem: string;
  /** True if this problem would make writes fail even with `mode: 'observe'`, so it is an error in every mode. */
  readonly isFatal: boolean;
}

/** Says why tables or sessions cannot be guarded, and warns of views that cannot be checked. Tables that do not exist yet are skipped. */
export async function unmetRequirements(
  dataSource: DataSource,
  dialect: Dialect,
  entities: readonly FencedEntity[],
): Promise<readonly UnmetRequirement[]> {
  const unmet: UnmetRequirement[] = [];
  if (dialect === 'mysql') {
    const [{ mode }] = await dataSource.query<[{ mode: string }]>('SELECT @@SESSION.sql_mode AS mode');
    const problem = `the sql_mode of its sessions is '${mode}', under which it corrects values that it must reject. Add STRICT_TRANS_TABLES`;
    if (!mode.includes('STRICT_')) unmet.push({ problem, isFatal: false });
  }
  for (const storage of await readTokenStorages(dataSource, dialect, entities)) {
    if (storage.state === 'unknown') warn('VIEW_UNCHECKED', { view: storage.table, column: storage.column });
    const problem = problemOf(storage);
    if (problem) unmet.push({ problem, isFatal: storage.state === 'missing' });
  }
  return unmet;
}

function problemOf({ table, column, state, unsafeEngine }: TokenStorage): string | null {
  if (unsafeEngine)
    return (
      `table ${table} has the engine ${unsafeEngine}, which has no transactions and keeps part of a rejected statement. ` +
      `Run ALTER TABLE ${table} ENGINE = InnoDB`
    );
  if (state === 'missing')
    return `table ${table} has no column ${column}. Add it in a migration, with addLockTokenColumn(). ${MIGRATE_FIRST}`;
  if (state !== 'nullable') return null;
  return (
    `column ${column} of table ${table} takes NULL, so it cannot reject a stale write. In a migration, ` +
    'set its NULL values to 0, and then alter it to bigint NOT NULL DEFAULT 0'
  );
}
