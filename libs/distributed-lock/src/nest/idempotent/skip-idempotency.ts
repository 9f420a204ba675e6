// Defines the `@SkipIdempotency` decorator. The class decorator and `idempotentRoutes` ask here what is exempt.

import 'reflect-metadata';

import { LockConfigInvalidError } from '../../core/index.js';
import { inheritFilledParameters } from '../methods/filled-parameters.js';
import { withoutClaim } from '../methods/invoke.js';
import { chainOf, methodsOf, type Method, type MethodPlace } from '../methods/method-source.js';
import { copyProperties, decoratedMethodsOf, removeDecorator } from '../methods/wrap-method.js';
import { splitExchange } from '../requests/http-request.js';
import { isIdempotent, type IdempotentMethod } from '../requests/idempotent-method.js';

/** Metadata of a prototype, or of one of its methods. Two copies of this package share it. */
const SKIP = Symbol.for('nestjs-distributed-lock/skip-idempotency');

/**
 * Exempts a route or a controller from `idempotentRoutes`, and from an `@Idempotent()` on its class or base class. Each
 * request then runs the handler, with or without a key. Subclasses inherit the exemption.
 *
 * An `@Idempotent` on the method itself still applies, also if an exempt override calls that method.
 *
 * An `@Idempotent` in a subclass protects the route again. But if the exempt class has written its own override, the base
 * method gets a new `@IdempotencyKey()` and `@CurrentAttempt()` in each run. Extend the base class instead.
 *
 * @example
 * class Sessions {
 *   @ Post('login')
 *   @ SkipIdempotency() // a replay would lack the cookie
 *   async login(): Promise<void> {}
 * }
 */
export function SkipIdempotency(): MethodDecorator & ClassDecorator;
export function SkipIdempotency(...given: unknown[]): MethodDecorator & ClassDecorator {
  if (given.length > 0)
    throw new LockConfigInvalidError(
      '@SkipIdempotency() takes no argument. To protect one route of an exempt controller, write @Idempotent({ required: false }) on it.',
    );
  return (target: object, name?: string | symbol): void => {
    const prototype = name === undefined ? (target as { readonly prototype: object }).prototype : target;
    if (name === undefined) Reflect.defineMetadata(SKIP, true, prototype);
    else Reflect.defineMetadata(SKIP, true, prototype, name);
    for (const place of methodsOf(prototype))
      if (name === undefined || place.name === name) undoClassDecorator(prototype, place);
  };
}

/** Whether the route, its controller or a base class is exempt. */
export function isSkipped(prototype: object, name: string | symbol): boolean {
  return Reflect.hasMetadata(SKIP, prototype, name) || Reflect.hasMetadata(SKIP, prototype);
}

/** As {@link isSkipped}, but an `@Idempotent()` on a class overrides the exemption of a whole base class. */
export function skipsClassDecorator(prototype: object, name: string | symbol): boolean {
  return Reflect.hasMetadata(SKIP, prototype, name) || Reflect.hasOwnMetadata(SKIP, prototype);
}

/** Whether the class of `self` is exempt from a decorator on its base class, which an override reaches through `super`. */
export function isExemptCall({ isFromClass, homeObject, name }: IdempotentMethod, self: unknown): boolean {
  return (
    isFromClass &&
    chainOf(self).some(
      (link) => Object.prototype.isPrototypeOf.call(homeObject, link) && skipsClassDecorator(link, name),
    )
  );
}

/** An inherited method is overridden, so the base class and its other subclasses stay idempotent. */
function undoClassDecorator(prototype: object, { homeObject, name, method }: MethodPlace): void {
  const idempotent = decoratedMethodsOf(homeObject, name).find(isIdempotent);
  if (!idempotent?.isFromClass) return;
  if (homeObject === prototype) return removeDecorator(idempotent);
  const value = function (this: unknown, ...args: unknown[]): unknown {
    // A request runs as one without a key, so that its parameters are filled. A subclass that claims has removed the request.
    const [, exchange] = splitExchange(idempotent, args);
    return Reflect.apply(method, this, exchange ? args : withoutClaim(args));
  };
  copyProperties(method as Method, value);
  inheritFilledParameters(prototype, name, homeObject);
  Object.defineProperty(prototype, name, { value, configurable: true, writable: true });
}
