// Adds and drops the token column of a table. Applications call it in their migrations.

import type { EntityMetadata, QueryRunner } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';
import { isMissingTable, checkedName, tableName, type Dialect } from '../../sql/index.js';
import { dialectOf, dataSourceOf } from '../database/index.js';

/** The name of the token column. */
export interface TokenColumnOptions {
  /** The name of the column in the database. Default: what the naming strategy of the DataSource makes of `lockToken`. The functions that only return SQL use `lockToken`. */
  readonly column?: string;
}

const DEFAULT_COLUMN = 'lockToken';

/**
 * Adds the column of `@LockTokenColumn()` to a table that is in use: `bigint NOT NULL DEFAULT 0`.
 *
 * It does nothing if the column exists, or if the table does not exist yet and its entity has the column.
 *
 * It is one statement, and writes no row. 0 means that the row was never written under a lock. The statement
 * waits for open transactions on the table, and all other statements wait behind it. So on a busy table, set
 * a `lock_timeout` first, and try again if it fails.
 *
 * @example
 * await addLockTokenColumn(runner, 'invoice');
 *
 * @param table e.g. `invoice` or `billing.invoice`
 * @throws {LockConfigInvalidError} the database is not supported, a name is not usable, or there is no such table
 */
export async function addLockTokenColumn(
  runner: QueryRunner,
  table: string,
  options: TokenColumnOptions = {},
): Promise<void> {
  const column = options.column ?? defaultColumnOf(runner, table);
  const existing = await columnsOf(runner, table);
  if (existing.includes(column)) return;
  // A later migration that is generated from this entity creates the table with its column.
  if (existing.length === 0 && entityOf(runner, table)?.findColumnWithDatabaseName(column)) return;
  await runStatements(runner, (dialect) =>
    addLockTokenColumnSql(dialect, tableOf(runner, table), { column }),
  ).catch((cause: unknown) => {
    if (!isMissingTable(cause)) throw cause;
    throw new LockConfigInvalidError(
      `addLockTokenColumn() found no table "${table}". Check its name, and run this migration after the one that creates the table.`,
      { cause },
    );
  });
}

/**
 * Removes the column with all its tokens. From then on, this table has no guard. Does nothing if there is no such column.
 *
 * @example
 * await dropLockTokenColumn(runner, 'invoice');
 */
export async function dropLockTokenColumn(
  runner: QueryRunner,
  table: string,
  options: TokenColumnOptions = {},
): Promise<void> {
  const existing = await columnsOf(runner, table);
  // Versions before 0.4 added `lockToken` whatever the naming strategy.
  const names =
    options.column === undefined ? [defaultColumnOf(runner, table), DEFAULT_COLUMN] : [options.column];
  const column = names.find((name) => existing.includes(name));
  if (column === undefined) return;
  await runStatements(runner, (dialect) =>
    dropLockTokenColumnSql(dialect, tableOf(runner, table), { column }),
  );
}

/** The naming strategy decides, unless the table's entity names its column `lockToken` explicitly. */
function defaultColumnOf(runner: QueryRunner, table: string): string {
  if (entityOf(runner, table)?.findColumnWithDatabaseName(DEFAULT_COLUMN)) return DEFAULT_COLUMN;
  return dataSourceOf(runner).namingStrategy.columnName(DEFAULT_COLUMN, undefined, []);
}

function entityOf(runner: QueryRunner, table: string): EntityMetadata | undefined {
  return dataSourceOf(runner).entityMetadatas.find(
    ({ tableName, tablePath }) => table === tableName || table === tablePath,
  );
}

/** Empty if there is no such table. Unlike TypeORM's `hasColumn()`, it finds the table as `ALTER TABLE` does. */
async function columnsOf(runner: QueryRunner, table: string): Promise<string[]> {
  const dialect = dialectOf(dataSourceOf(runner));
  const { name, schema, quoted } = tableName(dialect, tableOf(runner, table));
  const queries: Record<Dialect, [sql: string, parameters: unknown[]]> = {
    postgres: [
      'SELECT attname AS name FROM pg_attribute WHERE attrelid = to_regclass($1) AND NOT attisdropped',
      [quoted],
    ],
    mysql: [
      'SELECT column_name AS name FROM information_schema.columns WHERE table_name = ? AND table_schema = COALESCE(?, DATABASE())',
      [name, schema ?? null],
    ],
    sqlite: ['SELECT name FROM pragma_table_info(?, ?)', [name, schema ?? 'main']],
  };
  const rows = (await runner.query(...queries[dialect])) as { readonly name: unknown }[];
  return rows.map((row) => String(row.name));
}

/**
 * The SQL that {@link addLockTokenColumn} runs, for migrations without TypeORM. Only that of PostgreSQL can skip an
 * existing column.
 *
 * @example
 * console.log(addLockTokenColumnSql('postgres', 'invoice').join(';\n'));
 */
export function addLockTokenColumnSql(
  dialect: Dialect,
  table: string,
  { column = DEFAULT_COLUMN }: TokenColumnOptions = {},
): string[] {
  const name = checkedName(dialect, column);
  return [
    `ALTER TABLE ${tableName(dialect, table).quoted} ADD COLUMN ${dialect === 'postgres' ? 'IF NOT EXISTS ' : ''}${name} bigint NOT NULL DEFAULT 0`,
  ];
}

/**
 * The SQL that {@link dropLockTokenColumn} runs, for migrations without TypeORM.
 *
 * @example
 * console.log(dropLockTokenColumnSql('postgres', 'invoice').join(';\n'));
 */
export function dropLockTokenColumnSql(
  dialect: Dialect,
  table: string,
  { column = DEFAULT_COLUMN }: TokenColumnOptions = {},
): string[] {
  return [
    `ALTER TABLE ${tableName(dialect, table).quoted} DROP COLUMN ${dialect === 'postgres' ? 'IF EXISTS ' : ''}${checkedName(dialect, column)}`,
  ];
}

/** Runs the statements in order, through the runner of the migration and so in its transaction. */
export async function runStatements(
  runner: QueryRunner,
  statements: (dialect: Dialect) => readonly string[],
): Promise<void> {
  for (const statement of statements(dialectOf(dataSourceOf(runner)))) await runner.query(statement);
}

/** The table as `runner` finds it: in the schema of its DataSource, unless another one is given. */
export function tableOf(runner: QueryRunner, table: string): string {
  const { schema } = dataSourceOf(runner).options as { readonly schema?: string };
  return schema === undefined || table.includes('.') ? table : `${schema}.${table}`;
}
