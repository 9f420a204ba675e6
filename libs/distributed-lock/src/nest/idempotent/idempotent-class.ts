// Applies a class-level `@Idempotent()` to the routes and mutations that change data. The decorator in idempotent.ts
// calls it.

import { LockConfigInvalidError } from '../../core/index.js';
import { sendsOwnResponse, changesData } from '../framework/nest-common.js';
import { isMutation } from '../framework/nest-graphql.js';
import {
  methodsOf,
  readMethodSource,
  resultKindOf,
  type DecoratedMethod,
  type MethodPlace,
} from '../methods/method-source.js';
import { decoratedMethodsOf, labelOf } from '../methods/wrap-method.js';
import { isIdempotent } from '../requests/idempotent-method.js';
import { skipsClassDecorator } from './skip-idempotency.js';

/**
 * Applies `decorate` to the POST, PUT, PATCH and DELETE routes and the mutations of a class, unless they are exempt or have
 * their own `@Idempotent`. An inherited one is overridden, so other subclasses are not affected.
 *
 * @throws {LockConfigInvalidError} the class has no such method, or one that locks a stream or sends its own response
 */
export function decorateUnsafeMethods(
  { prototype, name: className }: { readonly prototype: object; readonly name: string },
  decorate: (target: readonly [object, string | symbol, PropertyDescriptor], declaredIn: object) => void,
): void {
  const unsafe = methodsOf(prototype).filter((place) => changesData(place) || isMutation(place));
  if (unsafe.length === 0) {
    throw new LockConfigInvalidError(
      `@Idempotent on ${className}: the class has no POST, PUT, PATCH or DELETE route and no mutation. Put the decorator on its methods.`,
    );
  }
  for (const place of unsafe) {
    const { homeObject, name } = place;
    if (decoratedMethodsOf(homeObject, name).some(isIdempotent) || skipsClassDecorator(prototype, name))
      continue;
    const streaming = streamingDecoratorOf(place);
    if (streaming) {
      throw new LockConfigInvalidError(
        `@Idempotent on ${className}: ${streaming.label} returns a stream under ${streaming.decorator}. Return a promise, e.g. lastValueFrom(…).`,
      );
    }
    if (changesData(place) && sendsOwnResponse(place))
      throw new LockConfigInvalidError(
        `@Idempotent on ${className}: ${ownResponseMistake(labelOf(prototype, name))}`,
      );
    const descriptor = Object.getOwnPropertyDescriptor(homeObject, name) as PropertyDescriptor;
    decorate([prototype, name, descriptor], homeObject);
    Object.defineProperty(prototype, name, descriptor);
  }
}

export function ownResponseMistake(label: string): string {
  return (
    `${label} sends its own response through @Res(), which cannot be stored. So a retry would run it again. Return the ` +
    'body, and use @Res({ passthrough: true }) only for headers and status, or @Redirect() for a redirect. If it may ' +
    'run twice, as a login may, put @SkipIdempotency() on it.'
  );
}

/** A decorator of ours under which the method returns a stream. It would start only after the record is complete. */
export function streamingDecoratorOf({ homeObject, name }: MethodPlace): DecoratedMethod | undefined {
  return decoratedMethodsOf(homeObject, name).find(
    (one) => resultKindOf(one, readMethodSource(one)) !== 'promise',
  );
}
