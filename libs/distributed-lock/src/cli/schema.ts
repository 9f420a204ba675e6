// The `schema` command, which prints the DDL of the library's tables. `run()` calls it.

import type { Dialect } from '../sql/index.js';
import { createLockTablesSql, dropLockTablesSql } from '../stores/sql/setup/index.js';
import { type CliArgs, UsageError } from './args.js';
import type { CommandResult } from './commands.js';

const DIALECTS = new Map<string, Dialect>([
  ['postgres', 'postgres'],
  ['postgresql', 'postgres'],
  ['mysql', 'mysql'],
  ['mariadb', 'mysql'],
  ['sqlite', 'sqlite'],
]);

/** The SQL that creates or drops the tables. It needs no connection and no driver. */
export function schemaSql({ key = '', schema, down }: CliArgs): CommandResult {
  const dialect = DIALECTS.get(key.toLowerCase());
  // The argument is not echoed: it may be a URL with a password.
  if (!dialect) throw new UsageError('Name the dialect: schema postgres, schema mysql or schema sqlite.');
  if (schema !== undefined && dialect !== 'postgres')
    throw new UsageError('--schema applies to PostgreSQL only.');
  if (schema === '') throw new UsageError('--schema is empty. Name a schema, or omit the option.');
  const sqlOf = down ? dropLockTablesSql : createLockTablesSql;
  const statements = [...sqlOf(dialect, { schema }), ...sqlOf(dialect, { schema, only: 'journal' })];
  return {
    text: statements.map((sql) => `${unindented(sql)};`).join('\n\n'),
    data: statements,
    isFine: true,
  };
}

function unindented(sql: string): string {
  return sql.trim().replace(/\n +(\)?)/g, (_, closing: string) => `\n${closing || '  '}`);
}
