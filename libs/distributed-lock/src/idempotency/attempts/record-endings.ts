// Chooses the ending that settles a record after an attempt, and so decides what a retry does. claim-run-settle.ts and
// transaction-with-claim.ts call it.

import { hasCode, type LockError } from '../../core/index.js';
import type { ClaimedAttempt } from '../claims/claimed-attempt.js';
import type { RunOnceCall } from '../claims/owned-record.js';
import type { Attempt, CrashVerdict } from '../options/idempotency-options.js';
import { noteBusyLock } from '../outcomes/busy-locks.js';
import { uncountedAttempts, type RecordEnding } from '../store/idempotency-store.js';
import type { RecordCompletion } from '../store/paired-stores.js';
import { encodeResult } from './results.js';

/** Calls the `onCrash` function if there is one and this attempt follows a crash. In all other cases the work runs. */
export async function crashVerdict<T>(
  { options: { onCrash } }: RunOnceCall<T>,
  attempt: Attempt,
): Promise<CrashVerdict<T>> {
  return attempt.takenOver && typeof onCrash === 'function' ? onCrash(attempt) : 'rerun';
}

/** The record's ending for work that has returned `value`. */
export async function doneWith<T>(call: RunOnceCall<T>, value: T): Promise<RecordCompletion['ending']> {
  const { result, omittedBecause } = await encodeResult(call.identity.id, 'value', value, call);
  if (result.outcome === 'omitted') call.emit({ type: 'result-omitted', cause: omittedBecause });
  return { kind: 'done', result, keepMs: call.options.retentionMs };
}

/** The reasons why a failed call may have had an effect: an earlier attempt crashed, or a COMMIT got no response. */
type Doubts = Pick<ClaimedAttempt, 'takenOver' | 'hasUnknownEffect'>;

/** For a call whose journal proves that none of its attempts has had an effect. */
export const NO_EFFECT: Doubts = { takenOver: false, hasUnknownEffect: false };

/** After these errors a newer owner may be running the same work, so the outcome of this attempt is unknown. */
export const UNKNOWN_OUTCOME = [
  'LEASE_LOST',
  'LEASE_UNCERTAIN',
  'FENCED_OUT',
  'IDEMPOTENCY_LEASE_LOST',
] as const;

/** The record's ending for work that has started and thrown `error`. */
export async function failedWith<T>(
  call: RunOnceCall<T>,
  error: unknown,
  attempt: Doubts,
): Promise<RecordEnding> {
  if (hasCode(error, ...UNKNOWN_OUTCOME) || attempt.hasUnknownEffect) return CRASHED;
  const description = call.options.finalErrors?.describe(error);
  // After an error with an unknown outcome, such as a busy nested lock, the record lapses and `onCrash` decides on the
  // retry. The attempt is not counted, or contention would use up `maxAttempts`.
  if (description === undefined && (error as Partial<LockError> | undefined)?.outcome === 'unknown')
    return UNCOUNTED_LAPSE;
  if (description === undefined) return notDone(call, attempt, { countsAttempt: true });
  const { result } = await encodeResult(call.identity.id, 'error', description, call);
  if (result.outcome === 'omitted') return notDone(call, attempt, { countsAttempt: true });
  return { kind: 'done', result, keepMs: call.options.retentionMs };
}

/**
 * Resets the attempt count if a call failed on a busy lock after ordinary failures had used up `maxAttempts`. Otherwise
 * the next claim would abandon the lapsed record and block the key, although nothing has crashed.
 *
 * @param claimed the claim that `ending` settles. If it is no takeover, all earlier attempts were ordinary failures
 */
export function withRetryAfterBusyLock<T>(
  { options }: RunOnceCall<T>,
  claimed: Pick<Attempt, 'attempt' | 'takenOver'>,
  ending: RecordEnding,
  error: unknown,
): RecordEnding {
  const isRoutine =
    ending === UNCOUNTED_LAPSE && options.onCrash === 'rerun' && hasCode(error, 'LOCK_TIMEOUT');
  if (!isRoutine || claimed.takenOver || claimed.attempt <= options.maxAttempts) return ending;
  return { kind: 'lapsed', countsAttempt: false, forgivenAttempts: claimed.attempt - 1 };
}

export const NOT_BEGUN = { countsAttempt: false };
/** The outcome stays unknown, so the retry takes the record over. The attempt does not count towards `maxAttempts`. */
export const UNCOUNTED_LAPSE: RecordEnding = { kind: 'lapsed', countsAttempt: false };
/** Leaves the record as a crash would: the outcome is unknown, and the attempt counts towards `maxAttempts`. */
export const CRASHED: RecordEnding = { kind: 'lapsed', countsAttempt: true };

/**
 * The ending that lets the next call run the work.
 *
 * If an earlier attempt crashed, the record stays lapsed, because the outcome of that attempt is still unknown. Only
 * crashes then count as attempts. Otherwise an outage of a payment provider would use up `maxAttempts`.
 */
export function notDone<T>(
  { options }: RunOnceCall<T>,
  { takenOver }: Doubts,
  { countsAttempt }: { readonly countsAttempt: boolean },
): RecordEnding {
  return takenOver ? UNCOUNTED_LAPSE : { kind: 'freed', countsAttempt, keepMs: options.retentionMs };
}

/** The ending that blocks all further attempts until an operator has resolved the record. */
export function abandoned<T>({ options }: RunOnceCall<T>): RecordEnding {
  return { kind: 'abandoned', keepMs: options.unknownRetentionMs };
}

/**
 * Emits the event of a failed attempt. If it failed on a busy lock, this also notes whether a retry is routine.
 *
 * @param hasStepOrCommit true if a step has begun, or the transaction of the call may have been committed
 */
export function reportFailure<T>(
  call: RunOnceCall<T>,
  attempt: ClaimedAttempt,
  ending: RecordEnding,
  cause: unknown,
  hasStepOrCommit: boolean,
): void {
  noteBusyLock(cause, !hasStepOrCommit && !attempt.hasUnknownEffect && retryRuns(call, attempt, ending));
  if (ending.kind !== 'abandoned')
    call.emit({ type: 'failed', attempt: attempt.attempt, ending: ending.kind, cause });
}

/** Whether the next call with this key runs the work, without asking an `onCrash` function or an operator. */
function retryRuns<T>(
  { options }: RunOnceCall<T>,
  { attempt }: Pick<Attempt, 'attempt'>,
  ending: RecordEnding,
): boolean {
  if (ending.kind !== 'lapsed') return ending.kind === 'freed';
  return (
    options.onCrash === 'rerun' &&
    !ending.countsAttempt &&
    attempt - uncountedAttempts(ending) < options.maxAttempts
  );
}
