// Validates, escapes and normalizes the text of keys. The other files of this folder build on it.

import { LockKeyInvalidError } from '../errors/errors.js';

const MAX_KEY_LENGTH = 1_024;

/** @throws {LockKeyInvalidError} the key is empty, too long or not well-formed text */
export function requireKey(key: unknown): string {
  if (typeof key !== 'string' || key === '') {
    throw new LockKeyInvalidError(
      `A lock key must be a non-empty string, not ${describeValue(key)}. Nothing was locked.`,
    );
  }
  if (key.length > MAX_KEY_LENGTH) {
    throw new LockKeyInvalidError(
      `A lock key may have ${MAX_KEY_LENGTH} characters, this one has ${key.length}. Nothing was locked. Lock a hash of it.`,
    );
  }
  if (hasLoneSurrogate(key)) {
    throw new LockKeyInvalidError(
      'A lock key contains a broken character (half of a surrogate pair). Nothing was locked. Pass well-formed text.',
    );
  }
  return key;
}

export function describeValue(value: unknown): string {
  if (value === '') return 'an empty string';
  if (value === null || value === undefined || typeof value === 'number') return String(value);
  if (Object.prototype.toString.call(value) === '[object Date]') return 'a Date';
  return `a value of type ${typeof value}`;
}

/**
 * Matches a value that can be inserted into a key template without escaping. Other characters become %XX, so that a
 * value never looks like a piece of the template.
 */
export const PLAIN = /^[A-Za-z0-9_.-]+$/;

export function escapeValue(text: string): string {
  if (PLAIN.test(text)) return text;
  return encodeURIComponent(text).replace(
    /[!~*'()]/g,
    (char) => `%${char.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}

export function unescapeValue(escaped: string): string | null {
  if (!escaped.includes('%')) return escaped;
  try {
    return decodeURIComponent(escaped);
  } catch {
    return null; // This library did not escape the value, so the key was not built from this template.
  }
}

const ASCII = /^[\0-\x7f]*$/;
let lastAscii = '';

/** True if `text` is all ASCII. The last such text is cached, because each key is checked several times. */
function isAscii(text: string): boolean {
  if (text === lastAscii) return true;
  if (!ASCII.test(text)) return false;
  lastAscii = text;
  return true;
}

const UUID_LENGTH = 36;
/** A uuid that is not a part of a longer value. */
const UUID = /(?<![\w.%-])[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}(?![\w.%-])/gi;
/** A decomposed character: a letter with combining accents, or the parts of a Korean syllable. */
const DECOMPOSED = /[^\p{M}\u1161-\u11ff][\p{M}\u1161-\u11ff]+/gu;

/**
 * Returns the canonical spelling: UUIDs in lower case, and "é" as one character. Otherwise two requests for one row
 * would have two keys, and both would get a lock.
 */
export function canonicalText(text: string): string {
  // Skip very long text, because Unicode normalization takes quadratic time. Normalization joins at most four
  // characters into one, so such text would still be too long for a key, and is rejected anyway.
  if (text.length > 4 * MAX_KEY_LENGTH) return text;
  const joined = isAscii(text) ? text : text.replace(DECOMPOSED, joinParts);
  return joined.length < UUID_LENGTH ? joined : joined.replace(UUID, (uuid) => uuid.toLowerCase());
}

/**
 * Joins a letter and its combining marks into one character (NFC). Returns the input unchanged if NFC would instead
 * split a character, as it does in Bengali, because database rows store such a character unsplit.
 */
function joinParts(parts: string): string {
  const joined = parts.normalize('NFC');
  return joined.length > parts.length ? parts : joined;
}

/**
 * All spellings of a key's `value` that a database row may contain. Databases compare bytes, so a query has to list
 * each spelling.
 */
export function spellingsOf(value: string): readonly string[] {
  if (value.length < UUID_LENGTH && isAscii(value)) return [value];
  const others = [value.normalize('NFD'), value.replace(UUID, (uuid) => uuid.toUpperCase())];
  return [value, ...others.filter((other) => other !== value && canonicalText(other) === value)];
}

/** True for text with half of a surrogate pair, which no store can represent. */
export function hasLoneSurrogate(text: string): boolean {
  return !text.isWellFormed();
}
