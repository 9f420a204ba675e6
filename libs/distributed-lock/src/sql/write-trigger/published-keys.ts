// A fenced transaction publishes digests of its keys in its session, and the write trigger looks among them for the
// digest of a row's key. This file has both sides. Installed triggers depend on the format, so it must never change.

import { hash } from 'node:crypto';

import { type KeyTemplate, matchKey, spellingsOf } from '../../core/index.js';
import { asBinaryText } from '../text/dialect.js';
import { checkedName } from '../tables/table-names.js';

export const KEYS_SETTING = 'nestjs_distributed_lock.keys';
export const KEYS_VARIABLE = '@lock_keys';

const DIGITS = 12;
/** Each UUID in a key doubles its spellings. */
const MOST_SPELLINGS = 32;

export type ServerDialect = 'postgres' | 'mysql';

/** A condition that is true in a fenced transaction that has a lock. */
export const HAS_KEYS: Readonly<Record<ServerDialect, string>> = {
  postgres: `current_setting('${KEYS_SETTING}', true) <> ''`,
  mysql: `LENGTH(${KEYS_VARIABLE}) > 0`,
};

const markedLiterals = new WeakMap<KeyTemplate, readonly string[]>();

/** The digests of `key`, each followed by a comma: one for each way in which a row may spell its values. */
export function keyDigests(template: KeyTemplate, key: string): string {
  const [first = '', ...literals] = markedLiterals.getOrInsertComputed(template, ({ literals }) =>
    literals.map(markSeparators),
  );
  let texts = [first];
  for (const [i, value] of (matchKey(template, key) ?? []).entries())
    texts = texts
      .flatMap((text) => spellingsOf(value).map((spelling) => `${text}${spelling}${literals[i]}`))
      .slice(0, MOST_SPELLINGS);
  return texts.map((text) => `${hash('sha256', text).slice(0, DIGITS)},`).join('');
}

/**
 * SQL cannot escape values as a key does, so the template's separators get a NUL instead. That keeps (`x:y`, `z`) and
 * (`x`, `y:z`) apart.
 */
function markSeparators(literal: string): string {
  return literal.replace(/[^\w.-]/gu, '\0$&');
}

/** The literals of a template, as the trigger's condition has them. */
function hexLiteralsOf({ literals }: KeyTemplate): readonly string[] {
  return literals.map((literal) => Buffer.from(markSeparators(literal)).toString('hex'));
}

/** A condition that is true if the row has a key, and the session has not published it. */
export function lacksKeySql(dialect: ServerDialect, template: KeyTemplate, row: 'OLD' | 'NEW'): string {
  const { bytes, asStored, asCompared, isUnpublished } = KEY_SQL[dialect];
  const columns = template.placeholders.map(({ source }) => `${row}.${checkedName(dialect, source)}`);
  const partsWith = (spell: (column: string) => string): string[] =>
    hexLiteralsOf(template).flatMap((hex, i) => [
      ...(hex === '' ? [] : [bytes(hex)]),
      ...columns.slice(i, i + 1).map(spell),
    ]);
  return [
    ...columns.map((column) => `${column} IS NOT NULL`),
    isUnpublished(partsWith(asStored)),
    isUnpublished(partsWith(asCompared)),
  ].join('\n  AND ');
}

interface KeySql {
  readonly bytes: (hex: string) => string;
  /** The text of a column, in UTF-8. */
  readonly asStored: (column: string) => string;
  /** The same, but in lower case if the column ignores case. Only such a key gives all callers one lock for the row. */
  readonly asCompared: (column: string) => string;
  readonly isUnpublished: (parts: readonly string[]) => string;
}

const KEY_SQL: Readonly<Record<ServerDialect, KeySql>> = {
  postgres: {
    bytes: (hex) => `decode('${hex}', 'hex')`,
    asStored: (column) => `convert_to(${column}::text, 'UTF8')`,
    asCompared: (column) =>
      `convert_to(CASE WHEN ${column}::text = lower(${column}::text) OR pg_typeof(${column})::text LIKE '%citext' ` +
      `THEN lower(${column}::text) ELSE ${column}::text END, 'UTF8')`,
    isUnpublished: (parts) =>
      `strpos(coalesce(current_setting('${KEYS_SETTING}', true), ''), left(encode(sha256(${parts.join(' || ')}), 'hex'), ${DIGITS})) = 0`,
  },
  mysql: {
    bytes: (hex) => `X'${hex}'`,
    asStored: (column) => asBinaryText('mysql', column),
    asCompared: (column) =>
      asBinaryText('mysql', `IF(${column} = LOWER(${column}), LOWER(${column}), ${column})`),
    // Bytes that are not text may convert to NULL. Such a row must not pass.
    isUnpublished: (parts) =>
      `IFNULL(LOCATE(CAST(LEFT(SHA2(CONCAT(${parts.join(', ')}), 256), ${DIGITS}) AS BINARY), CAST(${KEYS_VARIABLE} AS BINARY)), 0) = 0`,
  },
};
