// Validates and quotes the names of tables and columns that a migration gives.

import { createHash } from 'node:crypto';

import { LockConfigInvalidError } from '../../core/index.js';
import { type Dialect, quoteName } from '../text/dialect.js';

const NAME = /^[\p{L}_][\p{L}\p{N}_$-]*$/u;
/** PostgreSQL truncates longer names, and MySQL and MariaDB reject them. */
const LONGEST_NAME_BYTES = 63;
const DIGEST_CHARACTERS = 16;

/** The name of an application's table, in the SQL of one dialect. */
export interface TableName {
  readonly name: string;
  readonly schema: string | undefined;
  /** Quoted, with its schema where one is given. */
  readonly quoted: string;
  /** Quotes the name of another object in the schema of the table. */
  beside(name: string): string;
}

/**
 * Reads `invoice` or `billing.invoice`.
 *
 * @throws {LockConfigInvalidError} it is neither
 */
export function tableName(dialect: Dialect, table: string): TableName {
  const [name, schema, more] = String(table).split('.').reverse();
  if (name === undefined || more !== undefined) reject(table);
  const quotedSchema = schema === undefined ? '' : `${checkedName(dialect, schema)}.`;
  return {
    name,
    schema,
    quoted: `${quotedSchema}${checkedName(dialect, name)}`,
    beside: (other) => `${quotedSchema}${checkedName(dialect, other)}`,
  };
}

/** @throws {LockConfigInvalidError} the name cannot be used */
export function checkedName(dialect: Dialect, name: string): string {
  if (!NAME.test(name) || Buffer.byteLength(name) > LONGEST_NAME_BYTES) reject(name);
  return quoteName(dialect, name);
}

/** A name for an object that belongs to a table. It uses a hash if the plain name would be too long. */
export function derivedName(prefix: string, name: string): string {
  const plain = `${prefix}_${name}`;
  if (Buffer.byteLength(plain) <= LONGEST_NAME_BYTES) return plain;
  return `${prefix}_${createHash('sha256').update(name).digest('hex').slice(0, DIGEST_CHARACTERS)}`;
}

function reject(name: string): never {
  throw new LockConfigInvalidError(
    `${JSON.stringify(name)} cannot name a table, schema or column here. Write "invoice" or "billing.invoice", in letters, ` +
      'digits, underscores and hyphens, of at most 63 bytes.',
  );
}
