// Reads and rejects what an operator has typed. `CallInspector` calls it.

import { LockConfigInvalidError } from '../../core/index.js';
import { fromTypedJson } from '../serialization/typed-json.js';

/**
 * Parses a result that an operator has typed. The error never quotes the text, because a result may be confidential.
 */
export function parseResult(text: string | undefined): unknown {
  if (text === undefined) throw invalid('give the result as JSON, or null if there is none');
  let isExact = true;
  let value: unknown;
  try {
    JSON.parse(text, (_, part: unknown) => {
      if (typeof part === 'number' && Math.abs(part) > Number.MAX_SAFE_INTEGER) isExact = false;
      return part;
    });
    value = fromTypedJson(text);
  } catch {
    throw invalid(
      'the result is not valid JSON. Enter all that the code returns, and not only an id. An object looks like {"id":"ch_1"}',
    );
  }
  if (!isExact) throw invalid('a number in the result is too large to be exact. Write it as text');
  return value;
}

export function invalid(why: string): LockConfigInvalidError {
  return new LockConfigInvalidError(`Nothing was changed: ${why.replace(/\.$/, '')}.`);
}
