// Converts the arguments of a method with `recover` to text and back, and checks its parameter types at boot.

import { isObjectId, LockConfigInvalidError } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import {
  blameOversizedData,
  fromTypedJson,
  hasPrivateFields,
  knownClassesOf,
  toTypedJson,
  withFallback,
  type ClassFinder,
  type SavedCall,
} from '../../idempotency/index.js';
import type { IdempotentMethod } from '../requests/idempotent-method.js';
import { ArgumentClasses, parameterTypesOf } from './argument-classes.js';

const MAX_ARGUMENTS_LENGTH = 64 * 1_024;

/** @throws {LockConfigInvalidError} they are too large, or a recovery could not get equal ones */
export function savedArguments(
  method: IdempotentMethod,
  args: readonly unknown[],
  locks: LockService,
): string {
  const own = args.map((one, index) => (method.filledParameters.includes(index) ? undefined : one));
  while (own.length > 0 && own.at(-1) === undefined) own.pop();
  const { classes } = method.options;
  try {
    return toTypedJson(own, {
      classes,
      known: classesOf(method, locks),
      toReturn: true,
      maxLength: MAX_ARGUMENTS_LENGTH,
    });
  } catch (cause) {
    throw blameOversizedData(
      new LockConfigInvalidError(
        `${method.label} did not run, because recover cannot store its arguments. Pass ids and plain data. ${(cause as Error).message}`,
        { cause },
      ),
    );
  }
}

export function revivedArguments(
  method: IdempotentMethod,
  { args = '[]' }: SavedCall,
  locks: LockService,
): unknown[] {
  return fromTypedJson(args, method.options.classes, classesOf(method, locks)) as unknown[];
}

function classesOf(method: IdempotentMethod, locks: LockService): ClassFinder {
  return withFallback(knownClassesOf(locks.runtime), new ArgumentClasses(method));
}

/** The parameters of methods with `recover` whose declared type shows that no argument could be stored. */
export function unstorableParameters(methods: readonly IdempotentMethod[]): string[] {
  return methods
    .filter(({ options }) => options.recover)
    .flatMap((method) =>
      parameterTypesOf(method).flatMap((type, index) => {
        if (typeof type !== 'function' || method.filledParameters.includes(index)) return [];
        if (!isUnstorable(type) || isRegistered(type, method)) return [];
        const parameter = method.parameterNames[index] || String(index);
        return (
          `The parameter ${parameter} of ${method.label} is a ${type.name}, which recover cannot store. Each call that passes one ` +
          'fails. Pass ids, plain data or DTOs. Register a class with private fields in classes, with store and revive functions.'
        );
      }),
    );
}

interface DeclaredType {
  readonly prototype: unknown;
}

function isUnstorable(type: DeclaredType): boolean {
  if (type === Function || type === Symbol) return true;
  const prototype = Object(type.prototype) as object;
  const isPromiseOrStream = 'then' in prototype || 'pipe' in prototype;
  return isPromiseOrStream || (hasPrivateFields(type) && !isObjectId(prototype));
}

/** A parameter may declare the base class of the registered ones. */
function isRegistered({ prototype }: DeclaredType, { options: { classes = {} } }: IdempotentMethod): boolean {
  return Object.values(classes).some(
    ({ type }) =>
      type.prototype === prototype ||
      Object.prototype.isPrototypeOf.call(prototype, type.prototype as object),
  );
}
