// Recognizes errors of any realm. In a VM context, such as Jest's, Node's own errors are no instances of `Error`.

import { types } from '../runtime/platform.js';

export function isError(value: unknown): value is Error {
  // eslint-disable-next-line no-restricted-syntax -- finds the errors that no native constructor has created
  return value instanceof Error || types.isNativeError(value);
}
