// Parses key templates such as `invoice:<id>`, renders keys from them, and matches keys against them. `lockKey()`, the
// decorators and the TypeORM guard use it.

import { LockConfigInvalidError, LockKeyInvalidError } from '../errors/errors.js';
import {
  canonicalText,
  describeValue,
  escapeValue,
  hasLoneSurrogate,
  PLAIN,
  requireKey,
  unescapeValue,
} from './key-text.js';
import { isUnsafeNumber, noteRendered } from './unsafe-numbers.js';

const BSON_UUID_SUBTYPE = 4;

/**
 * A value for `<name>` in a key. Strings must not be empty, numbers must be finite. 1 and '1' give the same
 * key, and so do a MongoDB `ObjectId` or `UUID` and its string.
 */
export type KeyPart = string | number | bigint | boolean | { toHexString(): string };

/** `<id>`, `<invoice.id>` or `<0>`: where a value comes from. */
export interface Placeholder {
  readonly source: string;
  /** The parameter's name or position, then the properties that lead to the value. */
  readonly path: readonly string[];
}

/** A parsed template. `a:<b>:<c>` has the literals 'a:', ':' and '': always one more than there are placeholders. */
export interface KeyTemplate {
  readonly text: string;
  readonly literals: readonly string[];
  readonly placeholders: readonly Placeholder[];
}

/** @throws {LockConfigInvalidError} see {@link lockKey} */
export function parseKeyTemplate(text: string): KeyTemplate {
  const literals: string[] = [];
  const placeholders: Placeholder[] = [];
  let rest = text;
  for (let open = rest.indexOf('<'); open >= 0; open = rest.indexOf('<')) {
    const close = rest.indexOf('>', open);
    if (close < 0)
      rejectTemplate(text, `"${rest.slice(open)}" opens a placeholder that is never closed. Write "<name>"`);
    literals.push(canonicalText(rest.slice(0, open)));
    placeholders.push(parsePlaceholder(text, rest.slice(open + 1, close)));
    rest = rest.slice(close + 1);
  }
  literals.push(canonicalText(rest));
  checkLiterals(text, literals);
  return { text, literals, placeholders };
}

const PLACEHOLDER = /^(?:[A-Za-z_$][\w$]*|\d+)(?:\.[A-Za-z_$][\w$]*)*$/;

function parsePlaceholder(text: string, source: string): Placeholder {
  if (!PLACEHOLDER.test(source)) {
    rejectTemplate(text, `"<${source}>" is no parameter. Write "<name>", "<name.property>" or "<0>"`);
  }
  return { source, path: source.split('.') };
}

/** Placeholders of other template languages: `{id}`, `${id}`, `#{id}` and `{{ id }}`. */
const IN_BRACES = /[$#]?\{\{? ?([\w$.]+) ?\}\}?/g;

function checkLiterals(text: string, literals: readonly string[]): void {
  if (text === '') rejectTemplate(text, 'it is empty');
  const forbidden = /[{}#%>\p{Cc}\p{Cs}]/u.exec(literals.join(''));
  if (forbidden) {
    const suggested = text.replace(IN_BRACES, '<$1>');
    rejectTemplate(
      text,
      `it may not contain ${JSON.stringify(forbidden[0])}${suggested === text ? '' : `. Write '${suggested}'`}`,
    );
  }
  if (literals.slice(1, -1).some((literal) => literal === '' || PLAIN.test(literal))) {
    rejectTemplate(
      text,
      'two placeholders need a separator between them that no value can contain. Write "<a>:<b>"',
    );
  }
}

function rejectTemplate(text: string, why: string): never {
  throw new LockConfigInvalidError(`The lock key template ${JSON.stringify(text)} is not usable: ${why}.`);
}

/** @throws {LockKeyInvalidError} a value is not a {@link KeyPart}; nothing was locked */
export function renderKey(
  template: KeyTemplate,
  valueOf: (placeholder: Placeholder) => unknown,
  spelling?: 'verbatim',
): string {
  let key = template.literals[0] as string;
  let hasUnsafeNumber = false;
  template.placeholders.forEach((placeholder, i) => {
    const value = valueOf(placeholder);
    hasUnsafeNumber ||= isUnsafeNumber(value);
    key += renderValue(template, placeholder, value, spelling) + template.literals[i + 1];
  });
  noteRendered(key, hasUnsafeNumber);
  return requireKey(key);
}

function renderValue(
  template: KeyTemplate,
  { source }: Placeholder,
  value: unknown,
  spelling?: 'verbatim',
): string {
  const text = textOf(isObjectId(value) || isBsonUuid(value) ? value.toHexString() : value);
  if (text === null || hasLoneSurrogate(text)) {
    throw new LockKeyInvalidError(
      `The lock key "${template.text}" needs a value for <${source}>, and got ${describeValue(value)}. ` +
        'The method did not run. Correct the placeholder, or pass a non-empty string, a finite number, a bigint, a boolean, a UUID or an ObjectId.',
    );
  }
  return escapeValue(spelling && typeof value === 'string' ? value : text);
}

/** Whether any copy of the package `bson` has made the value. Before version 5, its type is spelled `ObjectID`. */
export function isObjectId(value: unknown): value is { toHexString(): string } {
  if (typeof value !== 'object' || value === null) return false;
  const { _bsontype: type, toHexString } = value as Record<string, unknown>;
  return (type === 'ObjectId' || type === 'ObjectID') && typeof toHexString === 'function';
}

/** Mongoose 9 returns such an object where Mongoose 8 returns its text, with dashes. */
function isBsonUuid(value: unknown): value is { toHexString(): string } {
  if (typeof value !== 'object' || value === null) return false;
  const { _bsontype: type, sub_type: subtype, toHexString } = value as Record<string, unknown>;
  return type === 'Binary' && subtype === BSON_UUID_SUBTYPE && typeof toHexString === 'function';
}

/** The normalized text of `value`, if `key` contains it other than as part of a longer number. Otherwise null. */
export function keyPartText(value: unknown, key: string): string | null {
  const text = typeof value === 'string' && value.length > key.length ? null : textOf(value);
  if (text === null || hasLoneSurrogate(text)) return null;
  const part = escapeValue(text);
  return key.includes(part) && new RegExp(`(?<!\\d)${RegExp.escape(part)}(?!\\d)`).test(key) ? text : null;
}

function textOf(value: unknown): string | null {
  switch (typeof value) {
    case 'string':
      return value === '' ? null : canonicalText(value);
    case 'number':
      return Number.isFinite(value) ? String(value) : null;
    case 'bigint':
    case 'boolean':
      return String(value);
    default:
      return null;
  }
}

/** The reverse of {@link renderKey}: the values in `key`, as text and in order. Null if the template cannot make this key. */
export function matchKey(template: KeyTemplate, key: string): readonly string[] | null {
  // Each lock is matched against the templates of all fenced entities, and most of them differ at once.
  if (!key.startsWith(template.literals[0] ?? '')) return null;
  const matcher = matcherOf(template);
  if (matcher.lastKey !== key) {
    matcher.lastValues = valuesIn(key, template, matcher);
    matcher.lastKey = key;
  }
  return matcher.lastValues;
}

function valuesIn(key: string, { literals }: KeyTemplate, { separators }: Matcher): readonly string[] | null {
  const values: string[] = [];
  let at = (literals[0] as string).length;
  for (let i = 1; i < literals.length; i += 1) {
    const literal = literals[i] as string;
    // No value contains a separator, so the key's next one must be the first of this literal.
    const end = nextSeparator(key, at) - (separators[i] as number);
    if (end <= at || !key.startsWith(literal, end)) return null;
    const escaped = key.slice(at, end);
    const value = unescapeValue(escaped);
    if (value === null || escapeValue(canonicalText(value)) !== escaped) return null;
    values.push(value);
    at = end + literal.length;
  }
  return at === key.length ? values : null;
}

const ESCAPED_VALUE = /[\w.%-]*/y;

/** The position of the next character that no value can contain, or the end of the text. */
function nextSeparator(text: string, from: number): number {
  ESCAPED_VALUE.lastIndex = from;
  ESCAPED_VALUE.test(text);
  return ESCAPED_VALUE.lastIndex;
}

/** One guarded write matches the same key several times, so the last result is kept. */
interface Matcher {
  /** The position of the first separator in each literal. */
  readonly separators: readonly number[];
  lastKey: string | undefined;
  lastValues: readonly string[] | null;
}

const matchers = new WeakMap<KeyTemplate, Matcher>();

function matcherOf(template: KeyTemplate): Matcher {
  const cached = matchers.get(template);
  if (cached) return cached;
  const separators = template.literals.map((literal) => nextSeparator(literal, 0));
  const matcher = { separators, lastKey: undefined, lastValues: null };
  matchers.set(template, matcher);
  return matcher;
}
