// Finds the columns of a row that have changed between a read and a later lock. `EarlyReads` calls it just before a
// write under that lock, so no other owner can change the row in between.

import type { DataSource, ObjectLiteral, QueryRunner } from 'typeorm';

import type { Lease } from '../../../core/index.js';
import { dataSourceOf, dialectOf } from '../../database/index.js';
import type { ColumnMetadata, FencedEntity } from '../../fence/index.js';
import type { RowSnapshot } from '../calls/request-reads.js';
import { queryInTurn } from '../connection/statement-queue.js';
import { positional } from '../hooks/typeorm-hooks.js';
import { isAsRead, isAsWritten } from './value-comparison.js';

/** The changed columns of a row, by index. If the row is gone, all its columns have changed. */
interface RowChanges {
  /** The columns that differ from what the object had when it was loaded or inserted. */
  readonly all: readonly number[];
  /** The changed columns, except those that the reading request has itself written under the same lock as its read. */
  readonly byOthers: readonly number[];
}

/**
 * Caches the result of comparing each read with its stored row. The comparison runs before the first write under a
 * lock, so the result does not include the changes of that lock's owner.
 */
const comparisons = new WeakMap<RowSnapshot, RowChanges & { readonly leases: readonly Lease[] }>();

/**
 * Pairs each check with the columns that have changed since its read. All reads are of one row. It sends one SELECT,
 * and reuses the result for later writes under the same locks.
 */
export async function changedColumns<Check extends { readonly read: RowSnapshot }>(
  runner: QueryRunner,
  entity: FencedEntity,
  checks: readonly Check[],
  leases: readonly Lease[],
): Promise<ReadonlyMap<Check, RowChanges>> {
  const reads = checks.map(({ read }) => read);
  const changes = new Map<Check, RowChanges>();
  let stored: Promise<readonly unknown[]> | undefined;
  for (const check of checks) {
    const { read } = check;
    let comparison = comparisons.get(read);
    if (!comparison || leases.some((lease) => !comparison?.leases.includes(lease))) {
      const current = await (stored ??= storedValues(runner, entity, reads));
      comparisons.set(read, (comparison = { leases, ...compare(runner, entity, read, current) }));
    }
    changes.set(check, comparison);
  }
  return changes;
}

function compare(
  runner: QueryRunner,
  entity: FencedEntity,
  read: RowSnapshot,
  current: readonly unknown[],
): RowChanges {
  const { driver } = dataSourceOf(runner);
  const { columns } = entity.metadata;
  const { values, texts, ownWrite } = read;
  const isLastWriter = Number(current[columns.indexOf(entity.tokenColumn)]) === ownWrite?.token;
  const all: number[] = [];
  const byOthers: number[] = [];
  for (const [index, column] of columns.entries()) {
    if (!isLoaded(entity, read, index) || isAsRead(column, values[index], texts?.[index], current[index]))
      continue;
    const isOwn = isLastWriter || isAsWritten(driver, column, ownWrite?.values[index], current[index]);
    if (!isOwn) byOthers.push(index);
    // The snapshot of an inserted object holds the values as the application wrote them. Do not count a column as
    // changed if the database only returns the same value in another form.
    if (!isOwn || ownWrite?.values !== values) all.push(index);
  }
  return { all, byOthers };
}

/**
 * Reads the row's current values with plain SQL, so that no listener or subscriber of the entity runs. Empty if there
 * is no such row.
 */
async function storedValues(
  runner: QueryRunner,
  entity: FencedEntity,
  reads: readonly RowSnapshot[],
): Promise<readonly unknown[]> {
  const dataSource = dataSourceOf(runner);
  const { driver } = dataSource;
  const { columns, primaryColumns, tablePath } = entity.metadata;
  const escape = (name: string): string => driver.escape(name);
  const selected = columns.filter(
    (column, index) => column === entity.tokenColumn || reads.some((read) => isLoaded(entity, read, index)),
  );
  const parameters: Record<string, unknown> = {};
  const isRow = primaryColumns.map((column, i) => {
    parameters[`key_${i}`] = driver.preparePersistentValue(reads[0]?.values[columns.indexOf(column)], column);
    return `${escape(column.databaseName)} = :key_${i}`;
  });
  const sql =
    `SELECT ${selected.map((column) => selectionOf(dataSource, column)).join(', ')} ` +
    `FROM ${tablePath.split('.').map(escape).join('.')} WHERE ${isRow.join(' AND ')}`;
  const [row] = await queryInTurn<ObjectLiteral[]>(runner, ...positional(dataSource, sql, parameters));
  if (!row) return [];
  return columns.map((column): unknown =>
    selected.includes(column) ? driver.prepareHydratedValue(row[column.databaseName], column) : undefined,
  );
}

/**
 * The SELECT expression for a column. TypeORM selects some types through a SQL function, and without the same function
 * an unchanged value would differ.
 */
function selectionOf(dataSource: DataSource, { databaseName, type, precision }: ColumnMetadata): string {
  const name = dataSource.driver.escape(databaseName);
  const dialect = dialectOf(dataSource);
  if (dialect === 'sqlite') return type === 'jsonb' ? `json(${name}) AS ${name}` : name;
  if (!dataSource.driver.spatialTypes.includes(type)) return name;
  if (dialect === 'mysql') return `ST_AsText(${name}) AS ${name}`;
  return `CAST(ST_AsGeoJSON(${name}${precision ? `, ${precision}` : ''}) AS json) AS ${name}`;
}

/**
 * True if the read has a value of this column to compare. The token column is excluded, and so is a `@VirtualColumn()`,
 * which is not in the table.
 */
function isLoaded({ metadata, tokenColumn }: FencedEntity, { values }: RowSnapshot, index: number): boolean {
  const column = metadata.columns[index];
  return values[index] !== undefined && column !== tokenColumn && !column?.isVirtualProperty;
}
