// Tells the module whether an application needs an idempotency store, before its providers exist.

import type { ModulesContainer } from '@nestjs/core';

import { providersOf } from '../framework/nest-core.js';
import { classPrototypeOf } from '../framework/unless-it-throws.js';
import { chainOf, isOwn } from '../methods/method-source.js';
import { decoratedMethodsOf } from '../methods/wrap-method.js';
import { isIdempotent } from '../requests/idempotent-method.js';

/** Whether a provider or controller has `@Idempotent`. It cannot know what a factory will return. */
export function hasIdempotentClass(modules: ModulesContainer): boolean {
  return providersOf(modules)
    .flatMap(({ metatype }): unknown[] => [metatype, classPrototypeOf(metatype)])
    .filter(isOwn)
    .flatMap((type) => chainOf(type))
    .some((homeObject) => decoratedMethodsOf(homeObject).some(isIdempotent));
}
