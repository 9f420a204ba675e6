// Detects lock keys such as `invoice:042`, which name the row of `invoice:42` and are another lock. `LockService` runs the
// check before each lock.

import { matchKey, type Strictness, warningOf } from '../../../core/index.js';
import type { ColumnMetadata, FencedEntity } from '../../fence/index.js';
import type { GuardPolicy } from './guard-policy.js';

const INTEGER_TYPE = /^(?:(?:tiny|small|medium|big)?int[248]?|integer|unsigned big int)$/;
const CANONICAL = /^(?:0|-?[1-9]\d*)$/;

/** The returned function throws `LockKeyInvalidError` under `strict`, and warns otherwise. */
export function integerKeyCheck(
  entities: readonly FencedEntity[],
  strict: Strictness,
  { observing }: GuardPolicy,
): (key: string) => void {
  const checked = entities.filter(({ keyColumns }) => keyColumns.some(isInteger));
  return (key) => {
    for (const { name, template, keyColumns } of checked) {
      // A key that was written by hand has these characters unescaped.
      const values = matchKey(template, key) ?? matchKey(template, key.replace(/[+\s]/g, encodeURIComponent));
      const column =
        values && keyColumns.find((one, i) => isOtherSpelling(values[i] ?? '') && isInteger(one));
      if (!column) continue;
      const mistake = warningOf('KEY_NOT_CANONICAL', { key, column: `${name}.${column.propertyPath}` });
      if (observing) strict.warnOfKey(mistake, template.text);
      else strict.checkKey(mistake, { key, template: template.text });
    }
  };
}

/** With a transformer or ZEROFILL, the row itself may have another spelling. */
function isInteger(column: ColumnMetadata): boolean {
  const { type, transformer, zerofill } = column as ColumnMetadata & { readonly zerofill?: boolean };
  return (
    !transformer && !zerofill && (type === Number || (typeof type === 'string' && INTEGER_TYPE.test(type)))
  );
}

/** Text that is no number, as in `invoice:all`, may be another lock on purpose. PostgreSQL reads `4_2` as 42. */
function isOtherSpelling(value: string): boolean {
  return !CANONICAL.test(value) && /\d/.test(value) && Number.isInteger(Number(value.replaceAll('_', '')));
}
