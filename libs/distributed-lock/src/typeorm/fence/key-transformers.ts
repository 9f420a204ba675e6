// Checks that the transformer of a key column keeps the text of its values, for fenced-entities.ts. The application builds a lock key from the
// entity's value, and the database compares it with the stored one.
import type { EntityMetadata } from 'typeorm';

import { canonicalText } from '../../core/index.js';

type TransformedColumn = Pick<EntityMetadata['columns'][number], 'transformer'>;

/**
 * True if the column's transformer leaves the text of `value` unchanged, so that the database stores the same text as
 * the entity has.
 */
export function keepsText({ transformer }: TransformedColumn, value: unknown): boolean {
  if (!transformer) return true;
  const stored = [transformer].flat().reduce((current, each): unknown => each.to(current), value);
  return hasSameText(value, stored);
}

/**
 * True if the transformer changes the text of a sample value. This boot check finds value objects, prefixes and encryption.
 * {@link keepsText} checks the real keys at each write.
 */
export function changesSample(column: TransformedColumn, type: string): boolean {
  const sample = type.startsWith('bool') ? true : type === 'uuid' ? SAMPLE_UUID : '42';
  try {
    const transformers = [column.transformer ?? []].flat();
    const loaded = transformers.reduceRight(
      (current, each): unknown => each.from(current),
      sample as unknown,
    );
    return !hasSameText(sample, loaded) || !keepsText(column, loaded);
  } catch {
    // A transformer that validates its input may throw for the sample value. That does not show that it changes values,
    // so report no change.
    return false;
  }
}

const SAMPLE_UUID = '5c3dfac6-0b1e-4a7d-9f42-8d6e2b7a1c90';

function hasSameText(one: unknown, other: unknown): boolean {
  return isScalar(one) && isScalar(other) && canonicalText(String(one)) === canonicalText(String(other));
}

function isScalar(value: unknown): value is string | number | bigint | boolean {
  return ['string', 'number', 'bigint', 'boolean'].includes(typeof value);
}
