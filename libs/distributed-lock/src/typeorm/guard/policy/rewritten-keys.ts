// Detects lock keys such as `invoice:042`, which name the row of `invoice:42` and are another lock. `LockService` runs the
// check before each lock.

import { matchKey, type Strictness, warningOf } from '../../../core/index.js';
import { asInteger, type ColumnMetadata, type FencedEntity, isInteger } from '../../fence/index.js';
import type { GuardPolicy } from './guard-policy.js';

/** The returned function warns. For an integer, it throws `LockKeyInvalidError` under `strict`. */
export function rewrittenKeyCheck(
  entities: readonly FencedEntity[],
  strict: Strictness,
  { observing }: GuardPolicy,
): (key: string) => void {
  const checked = entities.filter(({ respellers }) => respellers.some(Boolean));
  return (key) => {
    // A key that was written by hand has these characters unescaped.
    const escaped = key.replace(/[+\s{}]/g, encodeURIComponent);
    for (const entity of checked) {
      const { name, template, keyColumns } = entity;
      (matchKey(template, key) ?? matchKey(template, escaped))?.forEach((text, part) => {
        const stored = entity.storedText(part, text);
        if (stored === text) return;
        const column = keyColumns[part] as ColumnMetadata;
        const details = { key, stored, column: `${name}.${column.propertyPath}` };
        // A parent and its children have the same literals, and so share one warning.
        if (!isCoveredByStrict(key, column, text))
          return strict.warnOfKey(warningOf('KEY_REWRITTEN', details), template.literals.join());
        const mistake = warningOf('KEY_NOT_CANONICAL', details);
        if (observing) strict.warnOfKey(mistake, template.text);
        else strict.checkKey(mistake, { key, template: template.text });
      });
    }
  };
}

/** A released `strict` set never rejects more, so this condition must not grow. */
function isCoveredByStrict(key: string, column: ColumnMetadata, text: string): boolean {
  return isInteger(column) && !column.transformer && asInteger(text) !== text && !/[{}]/.test(key);
}
