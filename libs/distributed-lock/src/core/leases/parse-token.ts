// Reads a fencing token that has come from outside, as from a header, a form or a `bigint` column.

/** A whole number as JavaScript prints it: no sign, no leading zero, no fraction. */
const WRITTEN_TOKEN = /^(?:0|[1-9]\d{0,15})$/;

/** Accepts a non-negative safe integer, or its decimal digits. Returns null for anything else. */
export function tryParseToken(given: unknown): number | null {
  const token = typeof given === 'string' && WRITTEN_TOKEN.test(given) ? Number(given) : given;
  return typeof token === 'number' && Number.isSafeInteger(token) && token >= 0 ? token : null;
}
