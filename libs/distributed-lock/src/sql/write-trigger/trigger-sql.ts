// The public functions that give the SQL of the write trigger. They validate its options, and need no ORM or driver.

import { LockConfigInvalidError, type OptionRules, parseKeyTemplate, readOptions } from '../../core/index.js';
import type { Dialect } from '../text/dialect.js';
import { tableName, type TableName } from '../tables/table-names.js';
import { createGuardTrigger } from './guard-trigger.js';
import { checkColumns, createKeyedTrigger } from './keyed-trigger.js';
import { dropTriggers, postgresFunction } from './trigger-objects.js';

/** What the trigger has to know about the table. */
export interface WriteTriggerOptions {
  /**
   * The lock of a row, with the database's column names as placeholders: `'account:<account_id>'`. The trigger then
   * also accepts a transaction of `FencedDatabase` under that lock. The function of `/orm` requires it.
   * Default: it accepts only the TypeORM guard.
   *
   * A row with NULL in such a column needs no lock. Not for SQLite.
   */
  readonly key?: string;
  /** With `key`: an UPDATE needs the lock only if it changes the key or one of these columns. Default: each UPDATE does. */
  readonly columns?: readonly string[];
  /** With `key`: an INSERT needs the lock too, and a row that changes its key needs both locks. Default false. */
  readonly inserts?: boolean;
  /** With `key`, on PostgreSQL: writes a warning to the server's log, and rejects nothing. Default false. */
  readonly observe?: boolean;
  /** The primary key columns. Only SQLite needs them, to detect an `INSERT OR REPLACE` of an existing row. */
  readonly primaryKey?: readonly string[];
}

const RULES: OptionRules<WriteTriggerOptions> = {
  key: 'any',
  columns: 'any',
  inserts: 'flag',
  observe: 'flag',
  primaryKey: 'any',
};

/**
 * The statements that install the write trigger of a table, or replace it. Send them one by one, in a migration.
 *
 * @example
 * for (const sql of installWriteTriggerSql('postgres', 'account', { key: 'account:<id>' })) await pool.query(sql);
 *
 * @param table e.g. `account` or `billing.account`
 * @throws {LockConfigInvalidError} a name or the key is not usable, or the database does not support an option
 */
export function installWriteTriggerSql(
  dialect: Dialect,
  table: string,
  options: WriteTriggerOptions = {},
): string[] {
  return replaceTrigger(
    dialect,
    checkedTable(dialect, table),
    readOptions('the write trigger', options, RULES),
  );
}

/**
 * The statements that remove the write trigger of a table. They do nothing if there is none.
 *
 * @example
 * for (const sql of removeWriteTriggerSql('postgres', 'account')) await pool.query(sql);
 */
export function removeWriteTriggerSql(dialect: Dialect, table: string): string[] {
  const name = checkedTable(dialect, table);
  const drops = dropTriggers(dialect, name);
  return dialect === 'postgres' ? [...drops, `DROP FUNCTION IF EXISTS ${postgresFunction(name)}`] : drops;
}

function replaceTrigger(dialect: Dialect, table: TableName, options: WriteTriggerOptions): string[] {
  const { key, columns, inserts = false, observe = false, primaryKey = [] } = options;
  if (key === undefined) {
    if (columns || inserts || observe)
      throw invalid("needs a key for columns, inserts and observe, such as 'account:<id>'");
    return withDrops(dialect, table, createGuardTrigger(dialect, table, primaryKey));
  }
  if (typeof key !== 'string') throw invalid("needs its key as text, with column names: 'account:<id>'");
  if (columns !== undefined && !isListOfNames(columns))
    throw invalid(
      "needs columns as a list of one or more names, such as ['balance']. Omit it to check each UPDATE",
    );
  if (dialect === 'sqlite') throw invalid('takes a key only on PostgreSQL, MySQL and MariaDB');
  if (observe && dialect === 'mysql')
    throw invalid(
      "can observe only on PostgreSQL, because MySQL and MariaDB discard a trigger's warnings. Try it in staging first",
    );
  const trigger = { template: parseKeyTemplate(key), columns, inserts, observe };
  // The check is first, because each DROP may commit by itself. A mistyped column would leave the table unprotected.
  return [
    checkColumns(dialect, table, trigger),
    ...withDrops(dialect, table, createKeyedTrigger(dialect, table, trigger)),
  ];
}

/** On PostgreSQL, the first statement creates the function. A role may lack that privilege, so it precedes each DROP. */
function withDrops(dialect: Dialect, table: TableName, creates: readonly string[]): string[] {
  const firstTrigger = dialect === 'postgres' ? 1 : 0;
  return [...creates.slice(0, firstTrigger), ...dropTriggers(dialect, table), ...creates.slice(firstTrigger)];
}

function isListOfNames(value: unknown): boolean {
  return Array.isArray(value) && value.length > 0 && value.every((name) => typeof name === 'string');
}

function checkedTable(dialect: Dialect, table: string): TableName {
  if (!['postgres', 'mysql', 'sqlite'].includes(dialect))
    throw invalid("needs the dialect 'postgres', 'mysql' or 'sqlite'. For MariaDB, write 'mysql'");
  return tableName(dialect, table);
}

function invalid(problem: string): LockConfigInvalidError {
  return new LockConfigInvalidError(`The write trigger ${problem}.`);
}
