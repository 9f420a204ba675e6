// Corrects the `outcome` of an error as it propagates through nested calls: it must describe the call that the error is
// leaving. `Hold` and the idempotent attempts call it. See docs/adr/0026-one-life-cycle.md.

import { didNotRun, hasCode, isLockError, type LeaseLostError } from '../errors/errors.js';
import { contextChain } from './async-context.js';
import { Execution } from './execution.js';

/**
 * The error to throw from a call whose body has started. If a nested call, local or remote, reported `not-started`, the
 * outcome is corrected to `unknown`, because the enclosing call did start.
 */
export function errorOfStartedWork(error: unknown): unknown {
  if (!didNotRun(error)) return error;
  const message = `${(error as Partial<Error>).message ?? ''} The enclosing call had already started, so its outcome is unknown.`;
  const correction = {
    outcome: 'unknown',
    message: message.trimStart(),
    ...(!isLockError(error) && { retryAfterMs: null }),
  };
  const corrected = Object.isFrozen(error) ? { ...(error as object) } : (error as object);
  ofUnstartedCalls.add(corrected);
  return Object.assign(corrected, correction);
}

const ofUnstartedCalls = new WeakSet<object>();

/** True if `error` comes from a nested call that did not start, although its outcome has become `unknown` since. */
export function isOfUnstartedCall(error: unknown): boolean {
  return ofUnstartedCalls.has(error as object);
}

/**
 * Sets `outcome: 'unknown'` on an error after which a write may have been committed, or work may still run, and returns
 * the error. If an enclosing idempotent call then fails, with any error, it counts as crashed.
 */
export function markOutcomeUnknown<E>(error: E): E {
  for (const part of contextChain.parts) if (part instanceof Execution) part.hasUnknownEffect = true;
  if (typeof error === 'object' && error !== null) Reflect.set(error, 'outcome', 'unknown');
  return error;
}

const leftOnlyIdempotentBodies = new WeakSet<object>();

/**
 * The error to throw when the body of an idempotent call has thrown `error`. If a nested call reported `not-started`,
 * the outcome becomes `unknown`, as in {@link errorOfStartedWork}, and the error is marked so that {@link
 * isCoveredByRecord} returns true.
 */
export function errorOfIdempotentWork(error: unknown): unknown {
  if (didNotRun(error)) leftOnlyIdempotentBodies.add(error as object);
  return errorOfStartedWork(error);
}

/**
 * True if `error` comes from a nested call that did not start, and all the enclosing calls that it has passed through
 * are idempotent. The queue message that caused the call can then be redelivered safely: `onCrash` decides whether the
 * work runs again, as after a crash.
 */
export function isCoveredByRecord(error: object): boolean {
  return leftOnlyIdempotentBodies.has(error);
}

export type WorkResult<T> = { readonly value: T } | { readonly cause: unknown };

/**
 * Returns the value of work that ran under a lock, or throws its error. If the lease was lost, it throws `loss`
 * instead, unless the work's own error is already `LEASE_LOST` or `FENCED_OUT`.
 */
export function resultUnderLock<T>(result: WorkResult<T>, loss: LeaseLostError | undefined): T {
  if (!('cause' in result)) {
    if (loss) throw loss;
    return result.value;
  }
  if (loss && !hasCode(result.cause, 'LEASE_LOST', 'FENCED_OUT')) throw loss;
  leftOnlyIdempotentBodies.delete(result.cause as object);
  throw errorOfStartedWork(result.cause);
}
