// Joins the statements of the `schema` command into one script, which clients and migration tools all run unchanged.

import type { Dialect } from '../../sql/index.js';

/** drizzle-kit sends the text between two of these as one statement. To all others it is a comment. */
const BREAKPOINT = '-- --> statement-breakpoint';
/**
 * The command-line client would cut a trigger at its inner semicolon, but the server knows no `DELIMITER`. The client
 * takes what is between two of these for a string. The server skips them, as comments for a future version.
 */
const QUOTE = '/*!999999 " */';

export function sqlScript(subject: string, dialect: Dialect, statements: readonly string[]): string {
  // The empty migrations of Prisma and drizzle-kit end in a comment, which swallows the first line that is appended.
  const title = `-- The ${subject} of nestjs-distributed-lock\n`;
  if (dialect !== 'mysql') return title + statements.map((sql) => `${sql};`).join('\n\n');
  const whole = statements.map((sql) => (sql.includes(';') ? `${QUOTE} ${sql} ${QUOTE};` : `${sql};`));
  return title + whole.join(`\n${BREAKPOINT}\n`);
}
