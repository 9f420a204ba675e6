// Creates the copy of a lock error that is safe to show to a client, and finds the original again. The handler wrappers
// and the exception filters call it.

import { inspect } from 'node:util';

import type { LockError } from '../../core/index.js';
import { toMessageProblem } from './lock-problem.js';

const ORIGINAL = Symbol.for('nestjs-distributed-lock/original-error');

/**
 * The error as an application's filter gets it. Many filters send the message, the stack or the JSON of an error to the client, so these
 * name no key, host or process. It inherits its class and all other properties from the original.
 */
export function redacted(error: LockError): LockError {
  const original = unredacted(error);
  const { message, code } = toMessageProblem(original);
  const copy = Object.setPrototypeOf(
    new Error(message, { cause: original.cause ?? original }),
    original,
  ) as LockError;
  const frames = (original.stack ?? '').split('\n').filter((line) => /^\s+at /.test(line));
  copy.stack = [`${original.name}: ${message}`, ...frames].join('\n');
  return Object.defineProperties(Object.assign(copy, { code }), {
    [ORIGINAL]: { value: original },
    // Loggers that inspect the error print all of it.
    [inspect.custom]: { value: () => original },
    predates: { value: (sequence: number) => original.predates(sequence) },
    statusCode: { get: () => original.statusCode },
    // A caller of the handler that holds a lock may still correct the outcome.
    outcome: {
      enumerable: true,
      get: () => original.outcome,
      set: (outcome: unknown) => Object.assign(original, { outcome }),
    },
  });
}

/**
 * Lets an interceptor set properties on `copy`, such as a request id. Each later copy is made from the original, so
 * {@link unredacted} first writes those properties to it.
 */
export function keepingChanges<Copy extends Error>(copy: Copy, original: LockError): Copy {
  const known = new Map<PropertyKey, unknown>();
  const takeChanges = (): PropertyKey[] => {
    const changed = Reflect.ownKeys(copy).filter(
      (key) => key !== ORIGINAL && known.get(key) !== Reflect.get(copy, key),
    );
    for (const key of changed) known.set(key, Reflect.get(copy, key));
    return changed;
  };
  takeChanges();
  const get = (): LockError => {
    for (const key of takeChanges()) Reflect.set(original, key, known.get(key));
    return original;
  };
  return Object.defineProperty(copy, ORIGINAL, { get });
}

export function unredacted(error: LockError): LockError {
  return (error as { readonly [ORIGINAL]?: LockError })[ORIGINAL] ?? error;
}
