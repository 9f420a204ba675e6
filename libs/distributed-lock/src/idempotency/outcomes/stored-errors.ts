// Warns if a record stores an error that may be temporary. The error stays stored, because a rerun could repeat what the
// work did before it. record-endings.ts calls this for each stored error, and the routes add the cases of HTTP.

import { hasCode, warn, WarnOnce } from '../../core/index.js';
import { isThrownByOnBusy } from '../../locks/index.js';

/** Ends each advice that turns a stored error into one that frees the record. */
export const RERUN_CAUTION =
  'A retry then runs the method again from the start, so all that it does before that error must be safe to repeat.';

/** A chain of causes may be circular. */
const MAX_CAUSES = 5;

/** Whether `error` or one of its causes stands for a busy lock, or for a call in progress. */
export function isCausedByContention(error: unknown): boolean {
  for (let link = error, depth = 0; link && depth <= MAX_CAUSES; link = (link as Error).cause, depth += 1)
    if (isThrownByOnBusy(link) || hasCode(link, 'LOCK_TIMEOUT', 'IDEMPOTENCY_IN_PROGRESS')) return true;
  return false;
}

/** Bounds memory and log volume, because labels may come from data. */
const MAX_LABELS = 100;
const warnedByStore = new WeakMap<object, WarnOnce>();

/** Warns once for each label in a store. Two applications in one process may have the same routes. */
export function warnOfStoredContention(store: object, label: string, error: unknown): void {
  if (!isCausedByContention(error)) return;
  const warned = warnedByStore.getOrInsertComputed(store, () => new WarnOnce(MAX_LABELS));
  if (!warned.isFirst(label)) return;
  warn('ERROR_STORED', {
    method: `"${label}"`,
    problem: 'failed because of a busy lock or a call in progress, and that error is stored',
    advice:
      'Throw a 429 or 503 in onBusy or in your catch, or let the error of this library propagate. If you set ' +
      `finalErrors, leave that error out. ${RERUN_CAUTION}`,
  });
}
