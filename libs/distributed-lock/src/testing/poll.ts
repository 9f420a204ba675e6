// Polls a store until an expiry takes effect. Both conformance suites use it in `takeWithin()`.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';

const INTERVAL_MS = 20;
/** Some servers expire keys in the background, or only after a try has found them overdue. */
const OVERDUE_TRIES = 10;
const OVERDUE_INTERVAL_MS = 200;

/**
 * Repeats `tryOnce` until it returns a value. Only tries that are sent after `limitMs` count against the store, so a
 * slow client cannot fail it.
 */
export async function pollUntilDue<T>(
  limitMs: number,
  failure: string,
  tryOnce: () => Promise<T | undefined>,
): Promise<T> {
  const dueAtMs = performance.now() + limitMs;
  for (let overdue = 0; overdue < OVERDUE_TRIES;) {
    if (performance.now() > dueAtMs) overdue += 1;
    const result = await tryOnce();
    if (result !== undefined) return result;
    await sleep(overdue > 0 ? OVERDUE_INTERVAL_MS : INTERVAL_MS);
  }
  return assert.fail(failure);
}
