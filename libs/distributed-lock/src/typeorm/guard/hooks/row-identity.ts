// Finds the primary keys of the rows that an entity object or the criteria of a query builder refer to. The checks for
// stale reads, new rows and resumed calls identify rows with it.

import { isDate } from 'node:util/types';

import type { Driver, ObjectLiteral } from 'typeorm';

import type { ColumnMetadata, FencedEntity } from '../../fence/index.js';
import type { StatementBuilder } from './typeorm-hooks.js';

/** A fenced entity, or a junction table. */
type HasMetadata = Pick<FencedEntity, 'metadata'>;

/**
 * The value of a column in an entity object. Undefined for a lazy relation, because reading its property would send a
 * query.
 */
export function columnValue(column: ColumnMetadata, row: object): unknown {
  return column.relationMetadata?.isLazy ? undefined : column.getEntityValue(row);
}

/**
 * The primary key as text, so that `7` and `'7'` are the same row. Undefined if a part is missing or is not a plain
 * value, and for a `@ViewEntity()` without a primary key.
 */
export function primaryKeyOf({ metadata }: HasMetadata, row: object): readonly string[] | undefined {
  const parts = metadata.primaryColumns.map((column) => textOf(storedValue(column, row)));
  return parts.length > 0 && parts.every((part) => part !== undefined) ? parts : undefined;
}

/** The table and the {@link primaryKeyOf} in one text. Each part follows its length, so two rows never share an id. */
export function rowIdOf({ metadata }: HasMetadata, row: object): string | undefined {
  if (metadata.primaryColumns.length === 0) return undefined;
  let id = `${metadata.tablePath.length} ${metadata.tablePath}`;
  for (const column of metadata.primaryColumns) {
    const part = textOf(storedValue(column, row));
    if (part === undefined) return undefined;
    id += ` ${part.length} ${part}`;
  }
  return id;
}

/** The lock key of a row. Null if it is incomplete or invalid: the guard reports that when the row is written. */
export function validKeyOf(entity: FencedEntity, row: object): string | null {
  try {
    return entity.keyOf(row);
  } catch {
    return null;
  }
}

/** The lock key of a row as the driver returns it. */
export function keyOfStored(driver: Driver, entity: FencedEntity, stored: ObjectLiteral): string | null {
  const row = {};
  for (const column of entity.keyColumns)
    column.setEntityValue(row, driver.prepareHydratedValue(stored[column.databaseName], column));
  return entity.keyOf(row);
}

/** The type of a find operator, such as `moreThan`. Undefined for a plain value. */
export function operatorOf(value: unknown): string | undefined {
  const operator = value as { readonly '@instanceof'?: symbol; readonly type?: string } | null | undefined;
  return operator?.['@instanceof'] && operator.type;
}

function storedValue(column: ColumnMetadata, row: object): unknown {
  const value = columnValue(column, row);
  // Return a find operator as it is, because TypeORM would transform it in place.
  if (!column.transformer || value == null || operatorOf(value)) return value;
  try {
    return column.getEntityValue(row, true);
  } catch {
    // A query builder's parameter may not have the form that the transformer expects, so the transformer can throw. The
    // value then counts as unknown.
    return undefined;
  }
}

function textOf(value: unknown): string | undefined {
  if (typeof value === 'string') return value;
  if (typeof value === 'number' || typeof value === 'bigint' || typeof value === 'boolean')
    return String(value);
  if (isDate(value)) return value.toJSON();
  return Buffer.isBuffer(value) ? value.toString('hex') : undefined;
}

const EQUALS_PARAMETER = /^\s*(?:\w+\.)?["`]?(\w+)["`]?\s*=\s*:(\w+)\s*$/;

/**
 * Returns the WHERE criteria of the builder's statement, as one object per row. Undefined unless each object has the
 * full primary key.
 */
export function rowsNamedBy(
  entity: HasMetadata,
  builder: StatementBuilder,
): readonly ObjectLiteral[] | undefined {
  const { whereEntities, wheres, parameters } = builder.expressionMap;
  if (whereEntities.length > 0)
    return wheres.length === whereEntities.length && builder.lockCriteria === undefined
      ? whereEntities
      : undefined;
  if (wheres.length !== 1) return undefined;
  const rowsIn = (criteria: unknown): ObjectLiteral[] => {
    if (typeof criteria !== 'string') return expanded(entity, criteria ?? {});
    const [, property = '', parameter = ''] = EQUALS_PARAMETER.exec(criteria) ?? [];
    return [{ [property]: parameters[parameter] }];
  };
  const { lockCriteria } = builder;
  const rows = Array.isArray(lockCriteria) ? lockCriteria.flatMap(rowsIn) : rowsIn(lockCriteria);
  return rows.length > 0 && rows.every((row) => primaryKeyOf(entity, row)) ? rows : undefined;
}

/**
 * Matches one condition of a WHERE clause that has only ANDs. It captures the column, the operator if that is `=` or
 * `IN`, and the parameter if there is only one. Lower bounds such as `>` do not match.
 */
const CONDITION =
  /\b(?:WHERE|AND)[\s(]+(?:["`]?\w+["`]?\.)?["`]?(\w+)["`]?\s*(?:(=|IN\b)|<|!=|NOT\s+IN\b|IS\b)\s*(?:\(?\s*:(\w+)\b(?!\s*,))?/gi;
const NO_CONJUNCTION = /\b(?:OR\b|SELECT\b|NOT\s*\()/i;

/**
 * Extracts the criteria from the SQL text of a statement in which {@link rowsNamedBy} finds no rows, as after
 * `andWhere()`. Undefined unless they include the primary key. Any other compared column has the value `true`. Pattern
 * matching on SQL is unreliable, so use the result only to choose the row that is checked for a stale read.
 */
export function criteriaInSql(
  { metadata }: HasMetadata,
  builder: StatementBuilder,
): ObjectLiteral | undefined {
  const where = whereOf(builder);
  if (NO_CONJUNCTION.test(where)) return undefined;
  const criteria: ObjectLiteral = {};
  for (const [, name, equals, parameter = ''] of where.matchAll(CONDITION)) {
    const column = metadata.columns.find((one) => one.propertyPath === name || one.databaseName === name);
    const value = equals ? builder.expressionMap.parameters[parameter] : undefined;
    column?.setEntityValue(criteria, column.isPrimary ? value : true);
  }
  return primaryKeyOf({ metadata }, criteria) && criteria;
}

/**
 * The application's WHERE clause, without the guard's condition. It calls the prototype's `createWhereExpression()`,
 * because an override on this builder may add that condition.
 */
export function whereOf(builder: StatementBuilder): string {
  return (Object.getPrototypeOf(builder) as StatementBuilder).createWhereExpression.call(builder);
}

/** Expands criteria into one entry per id, since TypeORM turns ids into `Equal(id)` or `In(ids)`. */
function expanded({ metadata }: HasMetadata, criteria: ObjectLiteral): ObjectLiteral[] {
  const property = metadata.primaryColumns[0]?.propertyName ?? '';
  const { type, value } = (criteria[property] ?? {}) as { readonly type?: string; readonly value?: unknown };
  return type === 'in' || type === 'equal'
    ? (Array.isArray(value) ? value : [value]).map((id: unknown) => ({ ...criteria, [property]: id }))
    : [criteria];
}
