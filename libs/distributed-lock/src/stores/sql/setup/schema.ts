// The SQL that creates and drops the tables of this package. Applications, the `schema` command and the TypeORM
// integration use it.

import { FENCE_TABLE, fenceTableSql } from '../../../sql/fence/index.js';
import { type Dialect, tableIn } from '../../../sql/index.js';
import { DEFAULT_IDEMPOTENCY_TABLE, idempotencyTableSql } from '../idempotency-table/index.js';
import { DEFAULT_LEASE_TABLE, leaseTableSql, PROCESS_TABLE } from '../lease-table/index.js';
import { includesRecordTable, type LockTablesOptions } from './deprecated.js';

/** Where to create the tables. */
export interface LockTablesSqlOptions extends LockTablesOptions {
  /** Only for PostgreSQL. Default: the first schema in the `search_path` of the session. */
  readonly schema?: string;
}

/**
 * The SQL that creates the tables of this package, for any migration tool.
 *
 * @example
 * console.log(createLockTablesSql('postgres').join(';\n'));
 *
 * @param dialect `mysql` includes MariaDB
 */
export function createLockTablesSql(
  dialect: Dialect,
  { schema, ...options }: LockTablesSqlOptions = {},
): string[] {
  const place = { dialect, schema };
  return [
    ...leaseTableSql(place),
    ...fenceTableSql(place),
    ...(includesRecordTable(options) ? idempotencyTableSql(place) : []),
  ];
}

/**
 * The SQL that drops the tables of this package, for any migration tool.
 *
 * @example
 * console.log(dropLockTablesSql('postgres').join(';\n'));
 */
export function dropLockTablesSql(
  dialect: Dialect,
  { schema, ...options }: LockTablesSqlOptions = {},
): string[] {
  return [
    DEFAULT_LEASE_TABLE,
    PROCESS_TABLE,
    FENCE_TABLE,
    ...(includesRecordTable(options) ? [DEFAULT_IDEMPOTENCY_TABLE] : []),
  ].map((table) => `DROP TABLE IF EXISTS ${tableIn({ dialect, schema }, table)}`);
}
