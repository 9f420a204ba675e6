// Tells the module whether an application needs an idempotency store, before its providers exist.

import type { ModulesContainer } from '@nestjs/core';

import {
  providersOf,
  classPrototypeOf,
  chainOf,
  isOwn,
  decoratedMethodsOf,
  isIdempotent,
} from '../../nest/index.js';

/** Whether a provider or controller has `@Idempotent`. It cannot know what a factory will return. */
export function hasIdempotentClass(modules: ModulesContainer): boolean {
  return providersOf(modules)
    .flatMap(({ metatype }): unknown[] => [metatype, classPrototypeOf(metatype)])
    .filter(isOwn)
    .flatMap((type) => chainOf(type))
    .some((homeObject) => decoratedMethodsOf(homeObject).some(isIdempotent));
}
