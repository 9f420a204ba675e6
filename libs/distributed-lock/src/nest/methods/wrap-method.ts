// Replaces a method with a wrapper, and adds it to the class's list of decorated methods. `@Locked`, `@Idempotent` and
// `@AcceptFencingToken` each call it, and the outermost wrapper then runs them all: see method-plan.ts.

import 'reflect-metadata';

import { LockConfigInvalidError } from '../../core/index.js';
import { copyMetadata } from '../framework/copy-metadata.js';
import { injectLocks } from './app-services.js';
import { enter } from './invoke.js';
import { planOf, planWithout, type MethodCall, type MethodPlan } from './method-plan.js';
import { classOf, isStaticHomeObject, type DecoratedMethod, type Method } from './method-source.js';

/**
 * Replaces the method in `descriptor` with a wrapper that runs the method's plan.
 *
 * @param describe adds what the decorator knows about the method
 * @param run the decorator's stage in each call
 * @throws {LockConfigInvalidError} the decorated member is not a method
 */
export function wrapMethod<M extends DecoratedMethod>(
  decorator: DecoratedMethod['decorator'],
  [homeObject, name, descriptor]: readonly [object, string | symbol, PropertyDescriptor?],
  describe: (method: DecoratedMethod) => M,
  run: (call: MethodCall<M>) => unknown,
): M {
  const method = requireMethod(decorator, homeObject, name, descriptor);
  let plan: MethodPlan | undefined;
  const wrapper = function (this: unknown, ...args: unknown[]): unknown {
    plan ??= currentPlanOf(decorated);
    return enter(plan, decorated, this, args);
  };
  copyProperties(method, wrapper);
  const decorated = {
    ...describe({ decorator, homeObject, name, method, wrapper, label: labelOf(homeObject, name) }),
    run,
  };
  (descriptor as PropertyDescriptor).value = wrapper;
  Reflect.defineMetadata(DECORATED_METHODS, [...decoratedMethodsOf(homeObject), decorated], homeObject);
  if (!isStaticHomeObject(homeObject)) injectLocks(homeObject);
  return decorated;
}

/** Turns a decorator off, before the method's first call. Its wrapper stays, because others may have wrapped it. */
export function removeDecorator(method: DecoratedMethod): void {
  const others = decoratedMethodsOf(method.homeObject).filter((one) => one !== method);
  Reflect.defineMetadata(DECORATED_METHODS, others, method.homeObject);
}

function currentPlanOf(method: DecoratedMethod): MethodPlan {
  const decorators = decoratedMethodsOf(method.homeObject, method.name);
  return decorators.includes(method) ? planOf(decorators) : planWithout(method);
}

/** The metadata of a prototype or class that lists its decorated methods. Two copies of the package share it. */
const DECORATED_METHODS = Symbol.for('nestjs-distributed-lock/sites');

/**
 * The decorated methods of this prototype or class, without inherited ones, in the order in which they were decorated.
 *
 * @param name only this method: once for each of our decorators, from the bottom up
 */
export function decoratedMethodsOf(homeObject: object, name?: string | symbol): readonly DecoratedMethod[] {
  const all = (Reflect.getOwnMetadata(DECORATED_METHODS, homeObject) as DecoratedMethod[] | undefined) ?? [];
  return name === undefined ? all : all.filter((one) => one.name === name);
}

/** E.g. `BillingService.settle`. */
export function labelOf(homeObject: object, name: string | symbol): string {
  return `${classOf(homeObject).name}.${String(name)}`;
}

/** Copies the method's name and length, and the properties and metadata that other decorators have set on it. */
export function copyProperties(method: Method, wrapper: Method): void {
  for (const key of Reflect.ownKeys(method)) {
    if (BELONGS_TO_ONE_FUNCTION.has(key)) continue;
    Object.defineProperty(wrapper, key, Object.getOwnPropertyDescriptor(method, key) as PropertyDescriptor);
  }
  copyMetadata(method, wrapper);
}

const BELONGS_TO_ONE_FUNCTION: ReadonlySet<string | symbol> = new Set(['prototype', 'arguments', 'caller']);

function requireMethod(
  decorator: DecoratedMethod['decorator'],
  target: object,
  name: unknown,
  descriptor: PropertyDescriptor | undefined,
): Method {
  if (typeof name === 'object') {
    throw new LockConfigInvalidError(
      `${decorator} is a decorator of the kind that Nest uses: set "experimentalDecorators" in tsconfig.json.`,
    );
  }
  const method = descriptor && methodOf(target, name as string | symbol, descriptor);
  if (typeof method === 'function') return method as Method;
  const label = labelOf(target, name as string | symbol);
  throw new LockConfigInvalidError(`${decorator} on ${label}: only a method ${ADVICE[decorator]}`);
}

/** A mocked decorator below ours may return an empty descriptor, which leaves the method as it was. */
function methodOf(homeObject: object, name: string | symbol, descriptor: PropertyDescriptor): unknown {
  if ('value' in descriptor || 'get' in descriptor || 'set' in descriptor) return descriptor.value;
  return (
    decoratedMethodsOf(homeObject, name).at(-1)?.wrapper ??
    Object.getOwnPropertyDescriptor(homeObject, name)?.value
  );
}

const ADVICE = {
  '@Locked': 'can be locked. Make it a method, or use LockService.withLock() inside.',
  '@AcceptFencingToken': 'can take a token. Make it a method.',
  '@Idempotent': 'can be idempotent. Make it a method, or use IdempotencyService.runOnce() inside.',
} as const;
