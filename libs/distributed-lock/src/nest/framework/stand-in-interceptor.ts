// `@nestjs/websockets` 12.8 does not call `InterceptorsConsumer.intercept` for a handler without interceptors. Such a
// handler would have no request context. So it gets a stand-in, which our wrapper of that method takes out again.
// A real interceptor would not do: Nest would drop the message of a client that disconnects before the handler starts.

import type { NestInterceptor } from '@nestjs/common';

import { captureContext, wrapMethod } from '../../core/index.js';
import { SOCKET_MESSAGE } from './nest-messages.js';

export interface InterceptorsCreator {
  create(instance: object, handler: object, ...rest: unknown[]): readonly NestInterceptor[];
}

const IS_STAND_IN = Symbol('stand-in');
const STAND_IN: NestInterceptor = Object.assign(
  { intercept: (_, next) => next.handle() } satisfies NestInterceptor,
  { [IS_STAND_IN]: true },
);

/** @param appliesTo selects the handlers that need a request context */
export function addStandIns(prototype: InterceptorsCreator, appliesTo: (handler: object) => boolean): void {
  wrapMethod(prototype, 'create', (_, create, instance, handler, ...rest) => {
    const interceptors = create(instance, handler, ...rest);
    const isSkipped = interceptors.length === 0 && Reflect.hasMetadata(SOCKET_MESSAGE, handler);
    return isSkipped && appliesTo(handler) ? [STAND_IN] : interceptors;
  });
}

export function isOnlyStandIn(interceptors: readonly object[] | undefined): boolean {
  return interceptors?.length === 1 && IS_STAND_IN in Object(interceptors[0]);
}

/**
 * Runs the handler when Nest returns the result of `intercept`. Version 12.8 first awaits that result and uses it as the
 * key of a `WeakMap`, because it expects an Observable. So the promise is fulfilled with an object, which only then
 * becomes a thenable.
 */
export function runWhenReturned(run: () => Promise<unknown>): Promise<unknown> {
  const context = captureContext('GatewayHandler');
  const result: { then?: PromiseLike<unknown>['then'] } = {};
  const fulfilled = Promise.resolve(result);
  result.then = (resolve, reject) => context.runInAsyncScope(run).then(resolve, reject);
  return fulfilled;
}
