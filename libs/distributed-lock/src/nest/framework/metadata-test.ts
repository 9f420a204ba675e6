// Tests at boot that the installed Nest stores its metadata where nest-common.ts reads it. It applies Nest's own
// decorators to a class, and reads them back.

import { Body, Headers, Post, Res, UseGuards, UseInterceptors } from '@nestjs/common';

import { warnOnce } from '../../core/index.js';
import {
  changesData,
  hasInterceptors,
  isGuarded,
  isHttpHandler,
  nestParametersOf,
  sendsOwnResponse,
} from './nest-common.js';

/** Logs an error for each kind of metadata that cannot be read, and names the guarantee that depends on it. */
export function testNestMetadata(): void {
  class Probe {
    route(): void {}
  }
  const place = { owner: Probe.prototype, name: 'route' };
  const { owner, name } = place;
  const descriptor = Object.getOwnPropertyDescriptor(owner, name) as PropertyDescriptor;
  const enhancer = { canActivate: (): boolean => true, intercept: (): never => undefined as never };
  for (const decorate of [Post(), UseGuards(enhancer), UseInterceptors(enhancer)])
    decorate(owner, name, descriptor);
  for (const [index, decorate] of [Body(), Headers(), Res()].entries()) decorate(owner, name, index);
  const expect = (isRead: boolean, decorators: string, consequence: string): void => {
    if (!isRead) warnOnce('NEST_METADATA_UNKNOWN', { decorators, consequence });
  };
  expect(
    isHttpHandler(place) && changesData(place),
    '@Post()',
    '@Idempotent does not recognize routes, and a retry may run twice',
  );
  expect(
    isGuarded(place),
    '@UseGuards()',
    "the boot does not find guarded routes that name no caller, and a retry may get another user's response",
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
}
