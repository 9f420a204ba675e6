// Orders the keys of a call that has several, and the calls of one key. `LockService` calls it.

import { type KeyInput, LockKeyInvalidError, type LockRequest, requireKeyCount } from '../core/index.js';

/**
 * One request for each distinct key, sorted. All callers acquire keys in the same order, so they cannot deadlock.
 *
 * @param isLimited true rejects the list as soon as it has too many distinct keys
 */
export function inLockOrder(
  keys: readonly KeyInput[],
  requestFor: (key: KeyInput) => LockRequest,
  isLimited: boolean,
): readonly LockRequest[] {
  if (keys.length === 0)
    throw new LockKeyInvalidError(
      'The list of keys is empty. Nothing was locked, and the work did not run. If the list may be empty, check ' +
        'that in the caller, and skip the call.',
    );
  const byKey = new Map<string, LockRequest>();
  for (const key of keys) {
    const request = requestFor(key);
    byKey.set(request.qualifiedKey, request);
    if (isLimited) requireKeyCount(byKey.size);
  }
  return [...byKey.keys()].sort().map((key) => byKey.get(key) as LockRequest);
}

/**
 * The name of the `EventLoopPacer` queue for a lock key. When many calls arrive at once, the pacer spreads them over
 * event-loop iterations, and calls for the same key wait in the same queue.
 */
export function queueKeyOf(key: KeyInput): unknown {
  return typeof key === 'object' && key !== null ? key.key : key;
}
