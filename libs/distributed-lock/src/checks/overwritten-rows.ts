// Reads the rows that an update or an upsert would overwrite. stale-updates.ts calls it only after a lock is lost.

import { isDate } from 'node:util/types';

import type { RawRow, SeenRows } from './seen-rows.js';
import { type Builder, type Column, dataSourceOf, type Metadata } from './typeorm-members.js';

/** The rows that one set of values goes to. */
interface Overwrite {
  /** A condition in SQL. It is empty for all rows. */
  readonly where: string;
  readonly parameters: Record<string, unknown>;
  readonly values: ReadonlyMap<Column, unknown>;
}

const HAS_ROW_LOCKS = /postgres|mysql|mariadb/;

/** The columns that `values` sets. A function stands for SQL, and a version or an update date is TypeORM's own. */
export function assignmentsOf({ columns }: Metadata, values: object): ReadonlyMap<Column, unknown> {
  const assignments = columns.map((column) => [column, column.getEntityValue(values)] as const);
  return new Map(
    assignments.filter(([column, value]) => value !== undefined && !column.isVersion && !column.isUpdateDate),
  );
}

/** True if the builder would replace a value that somebody else has written since the owner read it. */
export async function overwritesOthers(builder: Builder, table: Metadata, seen: SeenRows): Promise<boolean> {
  const ids = seen.idsOf(table);
  // A common table expression may write, so it must not run twice.
  if (ids.length === 0 || builder.expressionMap.commonTableExpressions?.length) return false;
  for (const overwrite of overwritesOf(builder, table)) {
    // A date is often the time of this write, which undoes nothing. The owner may also have changed it in place.
    const assigned = [...overwrite.values].filter(
      ([, value]) => typeof value !== 'function' && !isDate(value),
    );
    if (assigned.length === 0) continue;
    for (const row of await currentRows(builder, table, overwrite, ids))
      if (assigned.some(([{ databaseName }]) => seen.isChangedByOthers(table, row, databaseName)))
        return true;
  }
  return false;
}

function overwritesOf(builder: Builder, table: Metadata): readonly Overwrite[] {
  const { valuesSet = [], onUpdate } = builder.expressionMap;
  if (!onUpdate) {
    const where = builder.createWhereExpression().replace(/^\s*WHERE\s/, '');
    return [{ where, parameters: builder.getParameters(), values: assignmentsOf(table, valuesSet) }];
  }
  const { conflict, overwrite, overwriteCondition } = onUpdate;
  if (!Array.isArray(overwrite) || overwriteCondition) return [];
  const { driver } = dataSourceOf(builder);
  const names: readonly unknown[] = Array.isArray(conflict)
    ? conflict
    : table.primaryColumns.map(({ databaseName }) => databaseName);
  const keyColumns = table.columns.filter(({ databaseName }) => names.includes(databaseName));
  return [valuesSet].flat().flatMap((row) => {
    const key = keyColumns.map((column) => driver.preparePersistentValue(column.getEntityValue(row), column));
    if (key.length === 0 || key.some((value) => value == null || typeof value === 'function')) return [];
    const values = [...assignmentsOf(table, row)].filter(([column]) =>
      overwrite.includes(column.databaseName),
    );
    return {
      where: keyColumns.map((column, i) => `${driver.escape(column.databaseName)} = :key${i}`).join(' AND '),
      parameters: Object.fromEntries(key.map((value, i) => [`key${i}`, value])),
      values: new Map(values),
    };
  });
}

/** In a transaction, it locks the rows. It then sees their latest version, and they cannot change before the write. */
async function currentRows(
  builder: Builder,
  table: Metadata,
  { where, parameters, values }: Overwrite,
  ids: readonly unknown[],
): Promise<readonly RawRow[]> {
  const dataSource = dataSourceOf(builder);
  const { driver, options } = dataSource;
  const runner = builder.queryRunner ?? dataSource.createQueryRunner('master');
  const names = [...table.primaryColumns, ...values.keys()].map(({ databaseName }) =>
    driver.escape(databaseName),
  );
  const criteria = where ? `(${builder.replacePropertyNamesForTheWholeQuery(` ${where} `)}\n) AND ` : '';
  const rowLock = runner.isTransactionActive && HAS_ROW_LOCKS.test(options.type) ? ' FOR UPDATE' : '';
  const sql =
    `SELECT ${[...new Set(names)].join(', ')} FROM ${builder.getTableName(table.tablePath)} ` +
    `WHERE ${criteria}${names[0]} IN (:...lockSeenIds)${rowLock}`;
  try {
    const built = driver.escapeQueryWithParameters(sql, { ...parameters, lockSeenIds: ids }, {});
    return (await runner.query(...built)) as RawRow[];
  } finally {
    if (runner !== builder.queryRunner) await runner.release();
  }
}
