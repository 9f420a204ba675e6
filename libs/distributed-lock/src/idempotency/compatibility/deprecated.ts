// Deprecated names of version 0.1, which the main entry point and `LockContext` still offer. Those that need TypeORM
// are in typeorm/compatibility/.

import {
  contextChain,
  contextLeases,
  keepNames,
  LockError,
  LockNotHeldError,
  warnDeprecated,
} from '../../core/index.js';
import { isUnprotectedRun } from '../attempts/fail-open.js';
import { AttemptBody } from '../claims/attempt-body.js';
import type { Attempt } from '../options/idempotency-options.js';

/** Warns of an accessor that reads the async context. */
export function warnOfContextAccessor(name: string, replacement: string): void {
  warnDeprecated(
    name,
    `Use ${replacement}. Behind a queue, a limiter or an event emitter, the async context can belong to another call, ` +
      "and this then returns that call's value. Until you have replaced it, wrap the queue: keepContext(queue).",
  );
}

/**
 * The attempt of the enclosing idempotent call. Undefined outside one, and after its body has ended.
 *
 * @deprecated Use the argument of `runOnce()`, or `@IdempotencyKey()`. Behind a queue this can be the attempt of another call.
 */
export function currentAttempt(): Attempt | undefined {
  warnOfContextAccessor(
    'currentAttempt()',
    'the attempt that runOnce() passes, or a parameter @IdempotencyKey() key',
  );
  return enclosingAttempt();
}

/** For the deprecated members of `LockContext`. A stale owner is stopped before it calls the provider. */
export function attemptForAccessor(name: string, replacement: string): Attempt {
  warnOfContextAccessor(name, replacement);
  for (const lease of contextLeases()) if (lease.state.kind !== 'released') lease.assertHeld();
  const attempt = enclosingAttempt();
  if (attempt) return attempt;
  throw new LockNotHeldError(
    `${name} was read outside an idempotent call. Read it in an @Idempotent method, before that ends.`,
  );
}

/** A terminated body still counts. Its code must get its own, lost attempt, and never the key of an outer call. */
function enclosingAttempt(): Attempt | undefined {
  const { parts } = contextChain;
  const unprotectedAt = parts.findIndex(isUnprotectedRun); // It has no attempt, and hides those of its callers.
  return (unprotectedAt < 0 ? parts : parts.slice(0, unprotectedAt))
    .filter((part) => part instanceof AttemptBody)
    .find((body) => !body.over || body.isTerminated)?.attempt;
}

/** @deprecated Never thrown. A call that waits for its own lock fails with `LockTimeoutError`. */
export class SelfDeadlockError extends LockError {
  protected static override readonly usualOutcome = 'not-started';
  readonly code = 'SELF_DEADLOCK';
  readonly statusCode = 500;

  static override [Symbol.hasInstance](value: unknown): boolean {
    return isRetiredError(this, value, 'LockTimeoutError');
  }
}

/** @deprecated Never thrown. A call that waits for its own key fails with `IdempotencyInProgressError`. */
export class IdempotencyReentrantError extends LockError {
  protected static override readonly usualOutcome = 'not-started';
  readonly code = 'IDEMPOTENCY_REENTRANT';
  readonly statusCode = 500;

  static override [Symbol.hasInstance](value: unknown): boolean {
    return isRetiredError(this, value, 'IdempotencyInProgressError');
  }
}

keepNames({ SelfDeadlockError, IdempotencyReentrantError });

/** Programs use these classes with `instanceof`, so that is where they warn. */
function isRetiredError(type: { readonly name: string }, value: unknown, replacement: string): boolean {
  warnDeprecated(type.name, `It is never thrown. Catch ${replacement}.`);
  return Function.prototype[Symbol.hasInstance].call(type, value);
}
