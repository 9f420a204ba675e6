// The tags of the types that JSON lacks.

import { stringText } from './json-text.js';

/**
 * The property that tags a type which JSON lacks: a date is written as `{ "$": "date", "v": 1700000000123 }`. The code
 * calls such a value "marked". A plain object that has the key `$` itself is marked, too.
 */
export const MARK = '$';
/** The quoted key `"$"`. JSON text without this substring contains no value with a type tag. */
export const MARKED = JSON.stringify(MARK);
export const UNDEFINED = `{${MARKED}:"undefined"}`;

/** Returns the opening text of a type-tagged value, such as `{"$":"map"`. The caller appends the other properties. */
export function tagOf(kind: string): string {
  return `{${MARKED}:${stringText(kind)}`;
}

export function marked(kind: string, text: string): string {
  return `${tagOf(kind)},"v":${text}}`;
}

export function numberText(value: number): string {
  if (Object.is(value, -0)) return marked('number', '"-0"');
  return Number.isFinite(value) ? String(value) : marked('number', `"${value}"`);
}
