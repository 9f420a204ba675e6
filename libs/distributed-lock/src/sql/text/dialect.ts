// SQL fragments that differ between databases: names, literals and the clock. The SQL stores, the fence and the TypeORM
// guard build their statements from them.

import { createHash } from 'node:crypto';

/** The supported SQL dialects. `mysql` includes MariaDB. */
export type Dialect = 'postgres' | 'sqlite' | 'mysql';

/** Where the tables of this package are. */
export interface TablePlace {
  readonly dialect: Dialect;
  /** Undefined means the default schema of the session. */
  readonly schema?: string | undefined;
}

/** The quoted name of the table, with its schema if there is one. */
export function tableIn({ dialect, schema }: TablePlace, table: string): string {
  const name = quoteName(dialect, table);
  return schema === undefined ? name : `${quoteName(dialect, schema)}.${name}`;
}

/**
 * Milliseconds since 1970 by the clock of the database, in any time zone. A client's clock never decides when a row
 * expires.
 */
export const NOW_MS: Readonly<Record<Dialect, string>> = {
  postgres: 'CAST(floor(extract(epoch FROM clock_timestamp()) * 1000) AS bigint)',
  sqlite: "CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER)",
  mysql: "CAST(timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(3)) / 1000 AS SIGNED)",
};

/** The same in microseconds. SQLite's clock has a resolution of one millisecond. */
export const NOW_MICROS: Readonly<Record<Dialect, string>> = {
  postgres: 'floor(extract(epoch FROM clock_timestamp()) * 1000000)',
  sqlite: `${NOW_MS.sqlite} * 1000`,
  mysql: "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
};

/**
 * Characters without a special meaning to a database or to TypeORM, which treats `:name` in an expression as a
 * parameter.
 */
const HARMLESS = /^[\w./-]*$/;
const ASCII = /^[\t\n\r -~]*$/;

/**
 * A text literal that is safe from SQL injection: characters that could have a special meaning are written in
 * hexadecimal.
 *
 * On MySQL it is a binary string, so comparisons with it go by bytes.
 */
export function textLiteral(dialect: Dialect, text: string): string {
  if (dialect !== 'mysql' && HARMLESS.test(text)) return `'${text}'`;
  if (dialect === 'postgres' && ASCII.test(text)) return `E'${text.replace(/[^\w.-]/g, asByte)}'`;
  const hex = Buffer.from(text, 'utf8').toString('hex');
  switch (dialect) {
    case 'postgres': // the server may store text in another character set
      return `convert_from(decode('${hex}', 'hex'), 'UTF8')`;
    case 'sqlite':
      return `CAST(X'${hex}' AS TEXT)`;
    case 'mysql':
      return `X'${hex}'`;
  }
}

function asByte(character: string): string {
  return `\\x${character.charCodeAt(0).toString(16).padStart(2, '0')}`;
}

/** `expression` as text whose comparisons go by bytes, whatever character set and collation the column has. */
export function asBinaryText(dialect: Dialect, expression: string): string {
  switch (dialect) {
    case 'postgres':
      return `CAST(${expression} AS TEXT) COLLATE "C"`;
    case 'sqlite':
      return `CAST(${expression} AS TEXT) COLLATE BINARY`;
    case 'mysql': // even its binary collations treat 'a' and 'a ' as equal
      return `CAST(CONVERT(${expression} USING utf8mb4) AS BINARY)`;
  }
}

/** Quotes an identifier, whatever characters it contains. */
export function quoteName(dialect: Dialect, name: string): string {
  const quote = dialect === 'mysql' ? '`' : '"';
  return quote + (name.includes(quote) ? name.replaceAll(quote, quote + quote) : name) + quote;
}

/** PostgreSQL rejects index entries over 2 700 bytes, and a key may have 1 024 characters of four bytes each. */
const LONGEST_PLAIN_BYTES = 512;
const SHOWN_CHARACTERS = 100;
const ESCAPED_IN_KEY = /[\\\0]/;

/**
 * A key as the table stores it. It is unchanged wherever possible, so that people can read it.
 *
 * NUL, which PostgreSQL cannot store, and the backslash are escaped. A long key becomes its prefix, then `\#`, which no
 * escaped key contains, and then a digest. So different keys are never stored as the same text.
 */
export function storedKey(key: string): string {
  const escaped = ESCAPED_IN_KEY.test(key) ? key.replaceAll('\\', '\\\\').replaceAll('\0', '\\0') : key;
  if (Buffer.byteLength(escaped) <= LONGEST_PLAIN_BYTES) return escaped;
  const shown = [...escaped].slice(0, SHOWN_CHARACTERS).join('');
  return `${shown}\\#${createHash('sha256').update(key).digest('hex')}`;
}

/** TypeORM's result of an UPDATE. */
interface Updated {
  readonly affected?: number | null;
  readonly raw?: unknown;
}

/**
 * How many rows an UPDATE matched. Undefined if the driver does not report it.
 *
 * MySQL does not count rows that already had the new values, unless the connection has the flag FOUND_ROWS. But in
 * every language, the first number in its `info` message is that of the matched rows.
 */
export function rowsMatched({ affected, raw }: Updated): number | undefined {
  const { info } = (raw ?? {}) as { readonly info?: unknown };
  const [found] = (typeof info === 'string' && /\d+/.exec(info)) || [];
  return found === undefined ? (affected ?? undefined) : Number(found);
}

/** Gives a statement whose placeholders are `?` those of its dialect. Quoted names and texts stay as they are. */
export function withPlaceholders(dialect: Dialect, sql: string): string {
  if (dialect !== 'postgres') return sql;
  let number = 0;
  return sql.replace(/"[^"]*"|'[^']*'|\?/g, (found) => (found === '?' ? `$${(number += 1)}` : found));
}
