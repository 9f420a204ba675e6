// Tests at boot that the installed Nest stores its metadata where nest-common.ts reads it. It applies Nest's own
// decorators to a class, and reads them back.

import { Body, Headers, Post, Res, UseInterceptors } from '@nestjs/common';
import type { ModulesContainer } from '@nestjs/core';

import {
  changesData,
  hasInterceptors,
  isHttpHandler,
  nestParametersOf,
  sendsOwnResponse,
} from './nest-common.js';

/**
 * A mistake for each kind of metadata that cannot be read, if a route is idempotent. That metadata is what marks a route,
 * so each idempotent method of a controller counts.
 */
export function unknownMetadata(
  modules: ModulesContainer,
  idempotentMethods: readonly { readonly homeObject: object }[],
  coversAllRoutes: boolean,
): readonly string[] {
  const mistakes = testMetadata();
  if (mistakes.length === 0 || coversAllRoutes) return mistakes;
  const prototypes = [...modules.values()]
    .flatMap(({ controllers }) => [...controllers.values()])
    .map(({ metatype }) => Object(metatype?.prototype) as object);
  const isInController = ({ homeObject }: { readonly homeObject: object }): boolean =>
    prototypes.some((one) => one === homeObject || Object.prototype.isPrototypeOf.call(homeObject, one));
  return idempotentMethods.some(isInController) ? mistakes : [];
}

function testMetadata(): readonly string[] {
  class Probe {
    route(): void {}
  }
  const place = { homeObject: Probe.prototype, name: 'route' };
  const { homeObject, name } = place;
  const descriptor = Object.getOwnPropertyDescriptor(homeObject, name) as PropertyDescriptor;
  const enhancer = { intercept: (): never => undefined as never };
  for (const decorate of [Post(), UseInterceptors(enhancer)]) decorate(homeObject, name, descriptor);
  for (const [index, decorate] of [Body(), Headers(), Res()].entries()) decorate(homeObject, name, index);
  const mistakes: string[] = [];
  const expect = (isRead: boolean, decorators: string, consequence: string): void => {
    if (isRead) return;
    mistakes.push(
      `This version of Nest stores ${decorators} in an unknown way. So ${consequence}. Install version 10, 11 or 12 of @nestjs/common.`,
    );
  };
  expect(
    isHttpHandler(place) && changesData(place),
    '@Post()',
    '@Idempotent does not recognize routes, and a retry may run twice',
  );
  expect(
    hasInterceptors(place),
    '@UseInterceptors()',
    'uploaded files may be missing from the comparison of a retry with the first request',
  );
  expect(
    nestParametersOf(place, 3).besideData.join() === '1,2' && sendsOwnResponse(place),
    '@Body(), @Headers() and @Res()',
    '@Idempotent compares the wrong arguments, and may replay the wrong response',
  );
  return mistakes;
}
