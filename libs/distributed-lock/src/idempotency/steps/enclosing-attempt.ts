// Finds the idempotent call that the running code belongs to, through the async context. An in-process queue may run
// code in another caller's context, so these functions are only used to warn or to reject.

import { contextChain, currentExecution, warnOnce } from '../../core/index.js';
import { AttemptBody } from '../claims/attempt-body.js';
import { Recovery } from '../journal/recovery.js';
import { PlainWrites } from './plain-writes.js';

/**
 * Returns the recovery in whose async context the current code runs, if any. Returns undefined once the code is inside
 * the body of an idempotent method that was called within that recovery.
 */
export function currentRecovery(): Recovery | undefined {
  const part = contextChain.parts.find(
    (one) => !one.over && (one instanceof Recovery || one instanceof AttemptBody),
  );
  return part instanceof Recovery ? part : undefined;
}

/**
 * Returns the names of the steps in whose request function the current code runs. If a queue or a callback has lost the
 * attempt's async context, that cannot be determined, and all steps with a running request are returned.
 */
export function enclosingSteps(
  attempt: AttemptBody['steps'],
  requesting: ReadonlyMap<string, { readonly over: boolean }>,
): string[] {
  if (requesting.size === 0) return [];
  const { parts } = contextChain;
  const hasContext = parts.some((part) => part instanceof AttemptBody && part.steps === attempt);
  return [...requesting].flatMap(([name, part]) => (!hasContext || parts.includes(part) ? [name] : []));
}

/** Whether the current code runs in a call with steps, which another user or a recovery may finish. */
export function isInCallWithSteps(): boolean {
  return contextChain.parts.some((part) => part instanceof AttemptBody && !part.over && part.hasSteps);
}

/** Whether the current code continues a call with steps that an earlier attempt has begun. */
export function isInResumedCall(): boolean {
  return contextChain.parts.some((part) => part instanceof AttemptBody && !part.over && part.attempt.resumed);
}

/** Warns if a call with steps begins in one whose retry would stop after a crash, and so never reach those steps. */
export function warnIfInStoppingCall(inner: string): void {
  for (const part of contextChain.parts) {
    const outer = part instanceof AttemptBody && !part.over ? part.stoppingLabel : undefined;
    if (outer !== undefined) warnOnce('STEPS_BEHIND_STOPPING_CALL', { outer, inner });
  }
}

export function isInRecoverableCall(): boolean {
  return contextChain.parts.some((part) => part instanceof AttemptBody && part.isRecoverable && !part.over);
}

/**
 * Reports a statement to the innermost idempotent call, unless it belongs to a step or to `attempt.transaction()`.
 *
 * @param table returns the table that the statement writes to, if any
 */
export function noteWrite(table: () => string | undefined): void {
  for (let frame = contextChain.current; frame; frame = frame.outer) {
    const { part } = frame;
    if (part instanceof PlainWrites && !part.over) return;
    if (!(part instanceof AttemptBody) || part.over) continue;
    // A nested transactional call writes its record outside its own body, and commits once.
    if (part.steps && currentExecution()?.recordId === part.recordId) part.steps.noteWrite(table);
    return;
  }
}
