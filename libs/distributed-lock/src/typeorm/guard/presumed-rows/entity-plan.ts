// Decides once per entity whether its rows can be saved with one statement, and how each column is compared.
// `SingleSaves` calls it.

import type { DataSource, EntityMetadata } from 'typeorm';

import type { Dialect } from '../../../sql/index.js';
import type { ColumnMetadata, FencedEntity } from '../../fence/index.js';
import { type Comparison, comparisonOf } from './column-comparisons.js';

export interface ColumnPlan {
  readonly column: ColumnMetadata;
  /** Escaped for SQL. */
  readonly name: string;
  /** The property, after those of its embedded objects. */
  readonly path: readonly string[];
  /** True for a part of the primary key or of the lock key. */
  readonly isKey: boolean;
  /** False if the SELECT of `save()` omits the column, or if application code converts its value. */
  readonly isPlain: boolean;
  readonly comparison: Comparison | undefined;
}

export interface EntityPlan {
  readonly entity: FencedEntity;
  readonly dialect: Dialect;
  /** Without the token column. */
  readonly columns: readonly ColumnPlan[];
}

/** Undefined if `save()` may send more than one UPDATE for a row of this entity, or may run application code beside it. */
export function planOf(
  dataSource: DataSource,
  dialect: Dialect,
  entity: FencedEntity,
): EntityPlan | undefined {
  const { metadata, tokenColumn, keyColumns } = entity;
  if (!isSupported(dataSource, dialect) || !isFlatTable(metadata) || metadata.listeners.length > 0)
    return undefined;
  // Reading the column of a lazy relation sends a query.
  if (metadata.columns.some(({ relationMetadata }) => relationMetadata?.isLazy)) return undefined;
  // MySQL has no RETURNING. TypeORM reads these columns with a SELECT, which needs the row lock of the transaction.
  if (dialect === 'mysql' && metadata.columns.some(isSetByUpdate)) return undefined;
  const columns = metadata.columns
    .filter((column) => column !== tokenColumn)
    .map((column) => ({
      column,
      name: dataSource.driver.escape(column.databaseName),
      path: column.propertyPath.split('.'),
      isKey: column.isPrimary || keyColumns.includes(column),
      isPlain: isPlain(column),
      comparison: comparisonOf(dataSource, dialect, column),
    }));
  return { entity, dialect, columns };
}

function isSupported({ options }: DataSource, dialect: Dialect): boolean {
  // The transaction of save() would have this isolation level, and a lone statement has that of its session.
  if (dialect === 'sqlite' || options.isolationLevel) return false;
  // Without this flag, MySQL counts changed rows. An UPDATE that has matched its row could then report 0.
  const { flags, uri } = { ...options, ...(options.extra as object | undefined) } as Record<string, unknown>;
  return !/-FOUND_ROWS/i.test(JSON.stringify([flags, uri]));
}

function isFlatTable(metadata: EntityMetadata): boolean {
  return metadata.tableType === 'regular' && !metadata.treeType && !metadata.discriminatorColumn;
}

function isSetByUpdate({ isVersion, isUpdateDate, asExpression }: ColumnMetadata): boolean {
  return isVersion || isUpdateDate || asExpression !== undefined;
}

function isPlain(column: ColumnMetadata): boolean {
  const { transformer, isSelect, isVirtual, isVirtualProperty, embeddedMetadata, entityMetadata } = column;
  if (transformer || !isSelect || isVirtual || isVirtualProperty) return false;
  const owner: unknown = embeddedMetadata ? embeddedMetadata.type : entityMetadata.target;
  // A property of the prototype is an accessor.
  return typeof owner !== 'function' || !(column.propertyName in (owner.prototype as object));
}
