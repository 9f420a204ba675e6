// Corrects the `outcome` of an error as it propagates through nested calls: it must describe the call that the error is
// leaving. `Hold` and the idempotent attempts call it. See docs/adr/0026-one-life-cycle.md.

import { didNotRun, hasCode, isLockError, type LeaseLostError } from '../errors/errors.js';
import { contextChain } from './async-context.js';
import { Execution } from './execution.js';

/**
 * The error to throw for a body that has started. A nested call, local or remote, may have reported `not-started`,
 * which is false for the enclosing call.
 */
export function errorOfStartedWork(error: unknown): unknown {
  if (!didNotRun(error)) return error;
  const message = `${(error as Partial<Error>).message ?? ''} The enclosing call had already started, so its outcome is unknown.`;
  const correction = {
    outcome: 'unknown',
    message: message.trimStart(),
    ...(!isLockError(error) && { retryAfterMs: null }),
  };
  return Object.assign(Object.isFrozen(error) ? { ...(error as object) } : (error as object), correction);
}

/**
 * For an error after which a write may have been committed, or work may still run. The idempotent calls around the caller count as
 * crashed if they fail, even with another error. Returns `error`, with `outcome: 'unknown'`.
 */
export function markOutcomeUnknown<E>(error: E): E {
  for (const part of contextChain.parts) if (part instanceof Execution) part.hasUnknownEffect = true;
  if (typeof error === 'object' && error !== null) Reflect.set(error, 'outcome', 'unknown');
  return error;
}

const leftOnlyIdempotentBodies = new WeakSet<object>();

/** As {@link errorOfStartedWork}, for the body of an idempotent call. See {@link isCoveredByRecord}. */
export function errorOfIdempotentWork(error: unknown): unknown {
  if (didNotRun(error)) leftOnlyIdempotentBodies.add(error as object);
  return errorOfStartedWork(error);
}

/**
 * True if a nested call did not start, and every started call that encloses it is idempotent. `onCrash` then decides
 * what a redelivery does, as after a crash.
 */
export function isCoveredByRecord(error: object): boolean {
  return leftOnlyIdempotentBodies.has(error);
}

export type WorkResult<T> = { readonly value: T } | { readonly cause: unknown };

/** What the caller of a locked body gets. A lost lock replaces the result, unless the body's error already reports it. */
export function resultUnderLock<T>(result: WorkResult<T>, loss: LeaseLostError | undefined): T {
  if (!('cause' in result)) {
    if (loss) throw loss;
    return result.value;
  }
  if (loss && !hasCode(result.cause, 'LEASE_LOST', 'FENCED_OUT')) throw loss;
  leftOnlyIdempotentBodies.delete(result.cause as object);
  throw errorOfStartedWork(result.cause);
}
