// Orders the keys of a call that has several. `LockService` calls it.

import type { LockRequest } from '../acquisition/acquire-policy.js';
import { LockKeyInvalidError } from '../errors/errors.js';

/** One request for each distinct key, sorted. All callers acquire keys in the same order, so they cannot deadlock. */
export function inLockOrder(requests: readonly LockRequest[]): readonly LockRequest[] {
  if (requests.length === 0)
    throw new LockKeyInvalidError(
      'The list of keys is empty. Nothing was locked, and the work did not run. If the list may be empty, check ' +
        'that in the caller, and skip the call.',
    );
  const byKey = new Map(requests.map((request) => [request.qualifiedKey, request]));
  return [...byKey.keys()].sort().map((key) => byKey.get(key) as LockRequest);
}
