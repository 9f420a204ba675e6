// The write trigger with a key. It accepts the TypeORM guard, a fenced transaction under the row's lock, and a session
// that has declared a repair.

import type { KeyTemplate } from '../../core/index.js';
import { asBinaryText, textLiteral } from '../text/dialect.js';
import { checkedName, type TableName } from '../tables/table-names.js';
import { IS_UNMARKED } from './guard-trigger.js';
import { HAS_KEYS, lacksKeySql, type ServerDialect } from './published-keys.js';
import {
  createMysqlTrigger,
  createPostgresFunction,
  mysqlSignal,
  postgresFunction,
  REJECTED_SQLSTATE,
  triggerName,
} from './trigger-objects.js';

const UNFENCED_SETTING = 'nestjs_distributed_lock.unfenced';
const UNFENCED_VARIABLE = '@lock_unfenced';
/** The table of the transaction's last warning, so that a statement does not warn for each row. */
const REPORTED_SETTING = 'nestjs_distributed_lock.reported';

// The fix is part of the message, because ORMs drop a hint. The key follows it, because MySQL cuts a long message.
// trigger-keys.ts finds the key after the first of these.
const USE_TX = 'Use the tx of db.transaction(), under the lock';
const WRONG_LOCK = 'Wrong lock or trigger key. Lock this row as';
const GIVE_REASON = `first send: SET LOCAL ${UNFENCED_SETTING} = ''your reason''`;

interface KeyedTrigger {
  readonly template: KeyTemplate;
  readonly columns: readonly string[] | undefined;
  readonly inserts: boolean;
  readonly observe: boolean;
}

export function createKeyedTrigger(
  dialect: ServerDialect,
  table: TableName,
  trigger: KeyedTrigger,
): string[] {
  return dialect === 'postgres' ? onPostgres(table, trigger) : onMysql(table, trigger);
}

/** A statement that reads no row, and fails if the table lacks a column that the trigger names. */
export function checkColumns(dialect: ServerDialect, table: TableName, trigger: KeyedTrigger): string {
  const conditions = namedColumns(trigger).map((column) => ` AND ${checkedName(dialect, column)} IS NULL`);
  // Without an alias, PostgreSQL would accept the table's name as a column.
  const select = `SELECT 1 FROM ${table.quoted} AS lock_guard WHERE 1 = 0${conditions.join('')}`;
  // A raw query of Sequelize fails on a result set of MariaDB. DO returns none.
  return dialect === 'mysql' ? `DO (${select})` : select;
}

function namedColumns({ template, columns = [] }: KeyedTrigger): string[] {
  return [...new Set([...columns, ...template.placeholders.map(({ source }) => source)])];
}

/** Only WHEN names columns. It follows a rename, after which a function's body would fail every write. */
function onPostgres(table: TableName, trigger: KeyedTrigger): string[] {
  const key = textLiteral('postgres', trigger.template.text);
  const fix = `CASE
    WHEN TG_OP = 'TRUNCATE' THEN 'No lock allows it. In the same transaction, ${GIVE_REASON}'
    WHEN ${HAS_KEYS.postgres} THEN '${WRONG_LOCK} ' || ${key}
    ELSE '${USE_TX} ' || ${key} END`;
  const raise = (level: string, label: string): string =>
    `RAISE ${level} '${label}: % of %. %', TG_OP, TG_TABLE_NAME, ${fix}`;
  const observing = `IF current_setting('${REPORTED_SETTING}', true) IS DISTINCT FROM TG_TABLE_NAME THEN
    PERFORM set_config('${REPORTED_SETTING}', TG_TABLE_NAME, true);
    ${raise('WARNING', 'UNFENCED_WRITE (observed)')}
      USING DETAIL = concat(current_setting('application_name'), ': ', left(current_query(), 200));
  END IF;
  IF TG_OP = 'DELETE' THEN RETURN OLD; END IF;
  RETURN NEW;`;
  const rejecting = `${raise('EXCEPTION', 'UNFENCED_WRITE')}
    USING ERRCODE = '${REJECTED_SQLSTATE}', HINT = 'The writer needs nestjs-distributed-lock 0.9 or later. '
      'For a migration or repair, BEGIN a transaction, and in it ${GIVE_REASON}';`;
  const isChecked = `coalesce(current_setting('${UNFENCED_SETTING}', true), '') = ''\n  AND ${IS_UNMARKED.postgres}`;
  const create = (verb: string, each: string, when: string): string =>
    `CREATE TRIGGER ${triggerName('postgres', table, verb)} BEFORE ${verb} ON ${table.quoted} FOR EACH ${each} ` +
    `WHEN (\n  ${when}\n) EXECUTE FUNCTION ${postgresFunction(table)}`;
  return [
    createPostgresFunction(table, quotedBody(trigger.observe ? observing : rejecting)),
    ...rowConditions('postgres', trigger).map(([verb, when]) =>
      create(verb, 'ROW', `${when}\n  AND ${isChecked}`),
    ),
    create('TRUNCATE', 'STATEMENT', isChecked),
  ];
}

/** Has no semicolon, because some migration tools split a script at each one, even inside dollar quotes. */
function quotedBody(statements: string): string {
  return `E'BEGIN\n  ${statements.replace(/['\\]/g, '$&$&').replaceAll(';', '\\x3b')}\nEND'`;
}

function onMysql(table: TableName, trigger: KeyedTrigger): string[] {
  const isChecked = `${IS_UNMARKED.mysql} AND IFNULL(LENGTH(${UNFENCED_VARIABLE}), 0) = 0`;
  return rowConditions('mysql', trigger).map(([verb, when]) => {
    const signal = (fix: string): string =>
      mysqlSignal(`UNFENCED_WRITE: ${verb} of ${table.name}. ${fix} ${trigger.template.text}`);
    const reject = `IF ${HAS_KEYS.mysql} THEN ${signal(WRONG_LOCK)};\n  ELSE ${signal(USE_TX)}; END IF`;
    return createMysqlTrigger(table, verb, `${isChecked}\n  AND ${when}`, reject);
  });
}

/** For each kind of statement, the condition under which its row lacks a lock. */
function rowConditions(dialect: ServerDialect, trigger: KeyedTrigger): [verb: string, when: string][] {
  const { template, columns, inserts } = trigger;
  const before = lacksKeySql(dialect, template, 'OLD');
  const after = lacksKeySql(dialect, template, 'NEW');
  // A change of the key always counts. Otherwise anyone could move a row away from its lock.
  const watched = columns && namedColumns(trigger);
  const changed = watched
    ? `NOT (${watched.map((one) => isUnchanged(dialect, one)).join(' AND ')})\n  AND `
    : '';
  return Object.entries({
    UPDATE: changed + (inserts ? `((${before})\n  OR (${after}))` : before),
    DELETE: before,
    ...(inserts && { INSERT: after }),
  });
}

/** Compares bytes, because a collation may ignore a change, and PostgreSQL's `json` has no equality. */
function isUnchanged(dialect: ServerDialect, column: string): string {
  const name = checkedName(dialect, column);
  if (dialect === 'postgres')
    return `${asBinaryText(dialect, `OLD.${name}`)} IS NOT DISTINCT FROM ${asBinaryText(dialect, `NEW.${name}`)}`;
  // The text of a FLOAT is rounded, so the values are compared too.
  return `OLD.${name} <=> NEW.${name} AND CAST(OLD.${name} AS BINARY) <=> CAST(NEW.${name} AS BINARY)`;
}
