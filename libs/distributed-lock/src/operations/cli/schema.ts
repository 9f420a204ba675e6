// The `schema` command, which prints the DDL of the library's tables, or of a write trigger. `run()` calls it.

import { parseKeyTemplate } from '../../core/index.js';
import type { Dialect } from '../../sql/index.js';
import { installWriteTriggerSql, removeWriteTriggerSql } from '../../sql/write-trigger/index.js';
import { createLockTablesSql, dropLockTablesSql } from '../../stores/sql/setup/index.js';
import { type CliArgs, UsageError } from './args.js';
import type { CommandResult } from './commands.js';

const DIALECTS = new Map<string, Dialect>([
  ['postgres', 'postgres'],
  ['postgresql', 'postgres'],
  ['mysql', 'mysql'],
  ['mariadb', 'mysql'],
  ['sqlite', 'sqlite'],
]);
/** drizzle-kit sends the text between two of these as one statement. To all others it is a comment. */
const BREAKPOINT = '-- --> statement-breakpoint';
/**
 * The command-line client would cut a trigger at its inner semicolon, but the server knows no `DELIMITER`. The client
 * takes what is between two of these for a string. The server skips them, as comments for a future version.
 */
const QUOTE = '/*!999999 " */';

/** The SQL that creates or drops the tables or a trigger. It needs no connection and no driver. */
export function schemaSql({ key = '', schema, down, trigger }: CliArgs): CommandResult {
  const dialect = DIALECTS.get(key.toLowerCase());
  // The argument is not echoed: it may be a URL with a password.
  if (!dialect) throw new UsageError('Name the dialect: schema postgres, schema mysql or schema sqlite.');
  if (schema !== undefined && dialect !== 'postgres')
    throw new UsageError('--schema applies to PostgreSQL only.');
  if (schema === '') throw new UsageError('--schema is empty. Name a schema, or omit the option.');
  if (trigger) {
    const { table, ...options } = trigger;
    // Without a key, the trigger would reject every transaction of FencedDatabase.
    if (!down && !options.key)
      throw new UsageError("Name the lock of a row, with column names: --key 'account:<id>'.");
    if (!down && options.inserts === undefined && namesOtherColumn(options.key))
      throw new UsageError(
        'This may be a child table, such as a ledger, where an insert that forgets tx stays after a rollback. Write --inserts ' +
          'or --no-inserts. With the first, each insert needs the lock of its row.',
      );
    const sqlOf = down ? removeWriteTriggerSql : installWriteTriggerSql;
    const statements = sqlOf(dialect, schema ? `${schema}.${table}` : table, options);
    return { text: sqlScript('write trigger', dialect, statements), data: statements, isFine: true };
  }
  const sqlOf = down ? dropLockTablesSql : createLockTablesSql;
  const statements = [...sqlOf(dialect, { schema }), ...sqlOf(dialect, { schema, only: 'journal' })];
  return { text: sqlScript('tables', dialect, statements.map(unindented)), data: statements, isFine: true };
}

function namesOtherColumn(key = ''): boolean {
  return parseKeyTemplate(key).placeholders.some(({ source }) => source !== 'id');
}

function unindented(sql: string): string {
  return sql.trim().replace(/\n +(\)?)/g, (_, closing: string) => `\n${closing || '  '}`);
}

/** Joins the statements into one script, which clients and migration tools all run unchanged. */
function sqlScript(subject: string, dialect: Dialect, statements: readonly string[]): string {
  // The empty migrations of Prisma and drizzle-kit end in a comment, which swallows the first line that is appended.
  const title = `-- The ${subject} of nestjs-distributed-lock\n`;
  if (dialect !== 'mysql') return title + statements.map((sql) => `${sql};`).join('\n\n');
  const whole = statements.map((sql) => (sql.includes(';') ? `${QUOTE} ${sql} ${QUOTE};` : `${sql};`));
  return title + whole.join(`\n${BREAKPOINT}\n`);
}
