// Groups the calls of `withLock()` that take about equally long. A shutdown uses that to start none that it would cut off.

import type { KeysInput } from '../core/index.js';

/** The calls of a loop have different keys, but the same templates and the same source. */
export function kindOfCall(keys: KeysInput, work: object): string {
  const templates = [keys].flat().map((key) => {
    if (typeof key === 'string') return '';
    return typeof key.template === 'string' ? key.template : key.template.text;
  });
  return `${templates.join(' ')} ${Function.prototype.toString.call(work)}`;
}
