// The allow-list of column types whose values the database can compare as TypeORM would after a SELECT. `PresumedRow`
// builds the WHERE clause of a single-statement save from it.

import { isDate } from 'node:util/types';

import type { DataSource } from 'typeorm';

import { asBinaryText, type Dialect } from '../../../sql/index.js';
import type { ColumnMetadata } from '../../fence/index.js';

/** Adds a parameter to the statement, and returns its placeholder. */
export type AddParameter = (value: unknown) => string;

export interface Comparison {
  /** True if TypeORM loads such values from this column. For example, it loads a `numeric` as a string and never as a number. */
  accepts(value: unknown): boolean;
  /** SQL that is true only if TypeORM would load `value` from the column. */
  equals(column: string, value: unknown, add: AddParameter): string;
  /** True if the converse holds too, so that the negation of `equals` proves a change. */
  readonly isExact: boolean;
}

/** Undefined if the type is not on the allow-list. */
export function comparisonOf(
  dataSource: DataSource,
  dialect: Dialect,
  column: ColumnMetadata,
): Comparison | undefined {
  if (column.isArray || isSerialized(column)) return undefined;
  // TypeORM converts the members of a numeric enum.
  if (column.enum?.some((member) => typeof member !== 'string')) return undefined;
  const { options, driver } = dataSource;
  const settings = { ...options, ...(options.extra as object | undefined) } as DriverSettings;
  if (settings.types ?? settings.typeCast) return undefined;
  const type = driver.normalizeType(column);
  return dialect === 'postgres' ? onPostgres(type, column, settings) : onMysql(type, column, settings);
}

/** The options of TypeORM and its drivers that change how a value is loaded. */
interface DriverSettings {
  readonly types?: unknown;
  readonly typeCast?: unknown;
  readonly parseInt8?: boolean;
  readonly supportBigNumbers?: boolean;
  readonly bigNumberStrings?: boolean;
  readonly decimalNumbers?: boolean;
  readonly dateStrings?: unknown;
  readonly timezone?: string;
}

function onPostgres(type: string, column: ColumnMetadata, settings: DriverSettings): Comparison | undefined {
  switch (type) {
    case 'text':
    case 'character varying':
    case 'character':
    case 'citext':
    case 'uuid':
    case 'enum':
    case 'numeric':
      return POSTGRES.text;
    case 'bigint':
      return settings.parseInt8 ? POSTGRES.integer : POSTGRES.text;
    case 'smallint':
    case 'integer':
      return POSTGRES.integer;
    case 'boolean':
      return POSTGRES.boolean;
    case 'real':
    case 'double precision':
      return POSTGRES.float;
    case 'date':
      return isUtc(column) ? undefined : POSTGRES.date;
    case 'timestamp with time zone':
    case 'timestamp without time zone':
      return POSTGRES.timestamp;
    default:
      return undefined;
  }
}

/** Floats are missing: the server rounds them for the client, and mysql2 does not always parse the nearest number. */
function onMysql(type: string, column: ColumnMetadata, settings: DriverSettings): Comparison | undefined {
  switch (type) {
    case 'varchar':
    case 'char':
    case 'tinytext':
    case 'text':
    case 'mediumtext':
    case 'longtext':
    case 'uuid':
    case 'enum':
      return column.charset === 'binary' ? undefined : MYSQL.text;
    case 'decimal':
      return settings.decimalNumbers ? undefined : MYSQL.text;
    case 'bigint':
      return settings.supportBigNumbers === false || settings.bigNumberStrings === false
        ? undefined
        : MYSQL.text;
    case 'tinyint':
      return column.type === 'tinyint' ? MYSQL.integer : MYSQL.boolean;
    case 'smallint':
    case 'mediumint':
    case 'int':
      return MYSQL.integer;
    case 'date':
      return isUtc(column) || (settings.timezone ?? 'local') !== 'local' ? undefined : MYSQL.date;
    case 'datetime':
    case 'timestamp':
      return settings.dateStrings ? undefined : MYSQL.timestamp;
    default:
      return undefined;
  }
}

/** `simple-array` and `simple-json` are stored as text, but TypeORM converts them. */
function isSerialized({ type }: ColumnMetadata): boolean {
  return type === 'simple-array' || type === 'simple-json';
}

/** With the column option `utc`, TypeORM may load a date as the day before or after. Such a column cannot be compared. */
function isUtc(column: ColumnMetadata): boolean {
  return (column as { readonly utc?: boolean }).utc === true;
}

/** A lone surrogate reaches the database as another character. */
const isText = (value: unknown): boolean => typeof value === 'string' && !/\p{Surrogate}/u.test(value);
const isDay = (value: unknown): boolean => typeof value === 'string' && /^[1-9]\d{3}-\d\d-\d\d$/.test(value);
const isBoolean = (value: unknown): boolean => typeof value === 'boolean';
const isInstant = (value: unknown): boolean => isDate(value) && !Number.isNaN(value.getTime());

/**
 * `CONCAT()` returns the text that the client would get, whatever the collation is. A cast would drop the padding of `char(n)`.
 *
 * Keywords are in upper case, because TypeORM replaces each word that is the name of a property.
 */
const printsAs = (column: string, text: string): string =>
  `${column} IS NOT NULL AND CONCAT(${column}) COLLATE "C" = ${text}`;

const POSTGRES = {
  text: { accepts: isText, isExact: true, equals: (column, value, add) => printsAs(column, add(value)) },
  date: { accepts: isDay, isExact: false, equals: (column, value, add) => printsAs(column, add(value)) },
  integer: {
    accepts: Number.isSafeInteger,
    isExact: true,
    equals: (column, value, add) => printsAs(column, add(String(value))),
  },
  boolean: {
    accepts: isBoolean,
    isExact: true,
    equals: (column, value, add) => printsAs(column, add(value ? 't' : 'f')),
  },
  // The client parses the text. A `real` that is cast directly would gain digits.
  float: {
    accepts: Number.isFinite,
    isExact: true,
    equals: (column, value, add) => `CAST(CAST(${column} AS TEXT) AS FLOAT8) = ${add(value)}`,
  },
  // A `Date` has no microseconds.
  timestamp: {
    accepts: isInstant,
    isExact: false,
    equals: (column, value, add) => `DATE_TRUNC('milliseconds', ${column}) = ${add(value)}`,
  },
} satisfies Record<string, Comparison>;

const hasBytes: Comparison['equals'] = (column, value, add) =>
  `${asBinaryText('mysql', column)} = ${add(Buffer.from(value as string))}`;

const MYSQL = {
  text: { accepts: isText, isExact: true, equals: hasBytes },
  date: { accepts: isDay, isExact: false, equals: hasBytes },
  integer: {
    accepts: Number.isSafeInteger,
    isExact: true,
    equals: (column, value, add) => `${column} = ${add(value)}`,
  },
  // TypeORM loads each number but 0 as true.
  boolean: {
    accepts: isBoolean,
    isExact: true,
    equals: (column, value) => `${column} ${value ? '<>' : '='} 0`,
  },
  timestamp: {
    accepts: isInstant,
    isExact: false,
    equals: (column, value, add) => `TIMESTAMPDIFF(MICROSECOND, ${add(value)}, ${column}) BETWEEN 0 AND 999`,
  },
} satisfies Record<string, Comparison>;
