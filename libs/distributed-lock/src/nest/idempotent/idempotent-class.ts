// Applies a class-level `@Idempotent()` to the routes and mutations that change data. The decorator in idempotent.ts
// calls it.

import { LockConfigInvalidError, warn } from '../../core/index.js';
import { sendsOwnResponse, changesData, isMutation } from '../framework/nest-internals.js';
import { chainOf, readMethodSource, resultKindOf } from '../methods/method-source.js';
import { decoratedMethodsOf, labelOf } from '../methods/wrap-method.js';
import { isIdempotent } from '../requests/idempotent-method.js';

/**
 * Applies `decorate` to the POST, PUT, PATCH and DELETE routes and the mutations of a class, unless they have their own `@Idempotent`. An
 * inherited one is overridden, so other subclasses are not affected.
 *
 * @throws {LockConfigInvalidError} the class has no such method, or one that locks a stream
 */
export function decorateUnsafeMethods(
  { prototype, name: className }: { readonly prototype: object; readonly name: string },
  decorate: (target: readonly [object, string, PropertyDescriptor], declaredIn: object) => void,
): void {
  const fromBase = chainOf(prototype).reverse();
  const methods = new Map(
    fromBase.flatMap((owner) =>
      Object.getOwnPropertyNames(owner).map((name) => [name, { owner, name }] as const),
    ),
  );
  const unsafe = [...methods.values()].filter((place) => changesData(place) || isMutation(place));
  if (unsafe.length === 0) {
    throw new LockConfigInvalidError(
      `@Idempotent on ${className}: the class has no POST, PUT, PATCH or DELETE route and no mutation. Put the decorator on its methods.`,
    );
  }
  for (const place of unsafe) {
    const { owner, name } = place;
    const decorators = decoratedMethodsOf(owner, name);
    if (decorators.some(isIdempotent)) continue;
    const streaming = decorators.find((one) => resultKindOf(one, readMethodSource(one)) !== 'promise');
    if (streaming) {
      throw new LockConfigInvalidError(
        `@Idempotent on ${className}: ${streaming.label} returns a stream under ${streaming.decorator}. Return a promise, e.g. lastValueFrom(…).`,
      );
    }
    if (changesData(place) && sendsOwnResponse(place)) {
      warn('ROUTE_NOT_IDEMPOTENT', { method: labelOf(prototype, name) });
      continue;
    }
    const descriptor = Object.getOwnPropertyDescriptor(owner, name) as PropertyDescriptor;
    decorate([prototype, name, descriptor], owner);
    Object.defineProperty(prototype, name, descriptor);
  }
}
