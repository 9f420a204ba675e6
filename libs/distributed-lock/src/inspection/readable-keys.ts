/*
 * Converts between stored keys and the ids that operators know, for the command line and the dashboard.
 * A key template percent-encodes its values, so the invoice `GTC/2025/0003` is stored as `invoice:GTC%2F2025%2F0003`.
 */
import { canonicalText, escapeValue, hasLoneSurrogate, unescapeValue } from '../locks/key-text.js';
import { printable } from '../locks/printable.js';

/** The key with its values decoded. Control characters stay escaped. */
export function readableKey(key: string): string {
  return printable(key.replace(/(?:%[\dA-F]{2})+/g, (escaped) => unescapeValue(escaped) ?? escaped));
}

/** Bounds the lookups for one typed key. */
const MAX_SEPARATORS = 6;

/**
 * The stored keys that `typed` may stand for, beginning with `typed` itself. The template is unknown here, so its
 * values may be all parts between colons, or the rest of the key after any separator.
 */
export function storedKeysFor(typed: string): readonly string[] {
  if (hasLoneSurrogate(typed)) return [typed];
  const text = canonicalText(typed);
  const separators = [...text.matchAll(/[^\w.-]/gu)].slice(0, MAX_SEPARATORS);
  const withEscapedRest = separators.map(({ index, 0: separator }) => {
    const end = index + separator.length;
    return text.slice(0, end) + escapeValue(text.slice(end));
  });
  const candidates = [text.split(':').map(escapeValue).join(':'), ...withEscapedRest, escapeValue(text)];
  return [...new Set([typed, ...candidates.filter((key) => key.length <= MAX_KEY_LENGTH)])];
}

/** Leaves room for a namespace and a tenant. */
const MAX_KEY_LENGTH = 768;

/**
 * Looks up each key that `typed` may stand for, and returns those that are held, the exact one first. If none is
 * held, it returns the status of `typed`.
 *
 * @param reported keys that are known to be held
 */
export async function findHeld<Status extends { readonly holder: unknown }>(
  typed: string,
  show: (key: string) => Promise<Status>,
  reported: readonly string[] = [],
): Promise<readonly [Status, ...Status[]]> {
  const wanted = printable(canonicalText(typed));
  const keys = new Set([...storedKeysFor(typed), ...reported.filter((key) => readableKey(key) === wanted)]);
  const statuses = await Promise.all([...keys].map(show));
  const [first = statuses[0] as Status, ...others] = statuses.filter(({ holder }) => holder);
  return [first, ...others];
}
