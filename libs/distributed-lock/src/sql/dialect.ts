import { createHash } from 'node:crypto';

/** The supported SQL dialects. `mysql` includes MariaDB. */
export type Dialect = 'postgres' | 'sqlite' | 'mysql';

/** Where the tables of this package are. */
export interface TablePlace {
  readonly dialect: Dialect;
  /** Undefined: wherever the session looks first. */
  readonly schema?: string | undefined;
}

/** As SQL, with the schema where there is one. */
export function tableIn({ dialect, schema }: TablePlace, table: string): string {
  const name = quoteName(dialect, table);
  return schema === undefined ? name : `${quoteName(dialect, schema)}.${name}`;
}

/** Milliseconds since 1970 by the clock of the database, in any time zone. No clock of a client judges a lease. */
export const NOW_MS: Readonly<Record<Dialect, string>> = {
  postgres: 'CAST(floor(extract(epoch FROM clock_timestamp()) * 1000) AS bigint)',
  sqlite: "CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER)",
  mysql: "CAST(timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(3)) / 1000 AS SIGNED)",
};

/** The same in microseconds. SQLite's clock tells milliseconds. */
export const NOW_MICROS: Readonly<Record<Dialect, string>> = {
  postgres: 'floor(extract(epoch FROM clock_timestamp()) * 1000000)',
  sqlite: `${NOW_MS.sqlite} * 1000`,
  mysql: "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
};

/** Characters that mean nothing to a database, nor to TypeORM, which takes `:name` in an expression for a parameter. */
const HARMLESS = /^[\w./-]*$/;
const ASCII = /^[\t\n\r -~]*$/;

/**
 * A text literal that no content can break out of: all that could mean something is written in hexadecimal digits.
 *
 * On MySQL it is the bytes of the text. What is compared with them is compared by bytes.
 */
export function textLiteral(dialect: Dialect, text: string): string {
  if (dialect !== 'mysql' && HARMLESS.test(text)) return `'${text}'`;
  if (dialect === 'postgres' && ASCII.test(text)) return `E'${text.replace(/[^\w.-]/g, asByte)}'`;
  const hex = Buffer.from(text, 'utf8').toString('hex');
  switch (dialect) {
    case 'postgres': // the server may keep its text in another character set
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
    case 'mysql': // even its binary collations find 'a' and 'a ' equal
      return `CAST(CONVERT(${expression} USING utf8mb4) AS BINARY)`;
  }
}

/** The name as it stands in the database, whatever it is. */
export function quoteName(dialect: Dialect, name: string): string {
  const quote = dialect === 'mysql' ? '`' : '"';
  return quote + name.replaceAll(quote, quote + quote) + quote;
}

/** PostgreSQL refuses index entries beyond 2 700 bytes, and a key may have 1 024 characters of four. */
const LONGEST_PLAIN_BYTES = 512;
const SHOWN_CHARACTERS = 100;

/**
 * The text of a key as the table holds it: itself wherever possible, so that people can read it.
 *
 * NUL, which PostgreSQL cannot store, and the backslash are escaped; a long key becomes its beginning and a digest behind
 * `\#`, which no escaped key contains. So no two keys are stored alike.
 */
export function storedKey(key: string): string {
  const escaped = key.replaceAll('\\', '\\\\').replaceAll('\0', '\\0');
  if (Buffer.byteLength(escaped) <= LONGEST_PLAIN_BYTES) return escaped;
  const shown = [...escaped].slice(0, SHOWN_CHARACTERS).join('');
  return `${shown}\\#${createHash('sha256').update(key).digest('hex')}`;
}

/** What TypeORM tells of an UPDATE. */
interface Updated {
  readonly affected?: number | null;
  readonly raw?: unknown;
}

/**
 * How many rows an UPDATE found; undefined when the driver does not tell.
 *
 * MySQL leaves out rows that had these values already, unless the connection has the flag FOUND_ROWS. Its sentence about
 * the statement, whatever the language, begins with the rows that were found.
 */
export function rowsMatched({ affected, raw }: Updated): number | undefined {
  const { info } = (raw ?? {}) as { readonly info?: unknown };
  const [found] = (typeof info === 'string' && /\d+/.exec(info)) || [];
  return found === undefined ? (affected ?? undefined) : Number(found);
}
