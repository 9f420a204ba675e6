// The write trigger without a key. It accepts only what the TypeORM guard has marked.

import type { Dialect } from '../text/dialect.js';
import { checkedName, type TableName } from '../tables/table-names.js';
import {
  createMysqlTrigger,
  createPostgresFunction,
  mysqlSignal,
  postgresFunction,
  REJECTED_SQLSTATE,
  triggerName,
} from './trigger-objects.js';

/** Ends the text of every statement by which a guarded DataSource may write a fenced table, on PostgreSQL. */
export const STATEMENT_MARK = '/*guarded by nestjs-distributed-lock*/';
/** Identifies a connection of a guarded DataSource on databases whose triggers cannot see the statement. */
export const CONNECTION_MARK = 'nestjs_distributed_lock';

/** A condition that is true unless the guard has sent the statement. */
export const IS_UNMARKED: Readonly<Record<Dialect, string>> = {
  // The mark is split, or it would exempt the later statements of the migration file that installs the trigger.
  postgres: `strpos(coalesce(current_query(), ''), '${STATEMENT_MARK.slice(0, 1)}' || '${STATEMENT_MARK.slice(1)}') = 0`,
  mysql: `@${CONNECTION_MARK} IS NULL`,
  sqlite: `NOT EXISTS (SELECT 1 FROM pragma_database_list WHERE name = '${CONNECTION_MARK}')`,
};

/** @param primaryKey columns; without them SQLite does not notice `INSERT OR REPLACE` */
export function createGuardTrigger(
  dialect: Dialect,
  table: TableName,
  primaryKey: readonly string[],
): string[] {
  if (dialect === 'postgres') return onPostgres(table);
  if (dialect === 'sqlite') return onSqlite(table, primaryKey);
  return ['UPDATE', 'DELETE'].map((verb) =>
    createMysqlTrigger(table, verb, IS_UNMARKED.mysql, mysqlSignal(rejection(verb, table.name))),
  );
}

function rejection(verb: string, table: string): string {
  return `Rejected, nothing was changed: ${verb} of table ${table} did not come through the guards of its application`;
}

function onPostgres(table: TableName): string[] {
  // Here the mark stays whole: an existing migration file may change rows after it has installed this trigger.
  const unmarked = `WHEN (strpos(coalesce(current_query(), ''), '${STATEMENT_MARK}') = 0) EXECUTE FUNCTION ${postgresFunction(table)}`;
  const body = `RAISE EXCEPTION '${rejection('%', '%')}', TG_OP, TG_TABLE_NAME
    USING ERRCODE = '${REJECTED_SQLSTATE}', HINT = 'Write through a guarded DataSource under the lock of the row, or inside unfenced(); '
      'for FencedDatabase, install the trigger with a key; '
      'for a manual repair, remove the trigger first: see node_modules/nestjs-distributed-lock/docs/write-trigger.md.';`;
  return [
    createPostgresFunction(table, `$lock$\nBEGIN\n  ${body}\nEND $lock$`),
    `CREATE TRIGGER ${triggerName('postgres', table, 'ROWS')} BEFORE UPDATE OR DELETE ON ${table.quoted} FOR EACH ROW ${unmarked}`,
    `CREATE TRIGGER ${triggerName('postgres', table, 'TRUNCATE')} BEFORE TRUNCATE ON ${table.quoted} FOR EACH STATEMENT ${unmarked}`,
  ];
}

function onSqlite(table: TableName, primaryKey: readonly string[]): string[] {
  const name = checkedName('sqlite', table.name);
  const create = (verb: string, event: string, when = ''): string =>
    `CREATE TRIGGER ${triggerName('sqlite', table, verb)} BEFORE ${event} ON ${name} WHEN ${IS_UNMARKED.sqlite}${when} ` +
    `BEGIN SELECT RAISE(ABORT, '${rejection(verb, table.name)}'); END`;
  const isThere = primaryKey
    .map((column) => checkedName('sqlite', column))
    .map((column) => `${column} = NEW.${column}`)
    .join(' AND ');
  return [
    create('UPDATE', 'UPDATE'),
    create('DELETE', 'DELETE'),
    ...(isThere ? [create('REPLACE', 'INSERT', ` AND EXISTS (SELECT 1 FROM ${name} WHERE ${isThere})`)] : []),
  ];
}
