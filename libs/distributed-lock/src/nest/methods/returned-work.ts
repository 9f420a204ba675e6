// Finds handlers that return their work instead of doing it, as those of ts-rest and oRPC do. An interceptor runs that
// work after our decorators have ended. The decorators check the result of a route, and the boot checks routers.

import { warningOf, WarnOnce, warnOnce, type Warning } from '../../core/index.js';
import { isHttpHandler } from '../framework/nest-common.js';
import { declaredSourceOf, methodsOf, type DecoratedMethod } from './method-source.js';

const checked = new WarnOnce();

/** Checks only the first result of a method, because a result may be large. */
export function warnIfWorkIsReturned(method: DecoratedMethod, result: unknown): void {
  if (checked.isFirst(method) && isHttpHandler(method) && isWork(result))
    warnOnce('HANDLER_RETURNS_WORK', { method: method.label });
}

/** A function, an object of only functions, or a procedure of oRPC. It calls no getter. */
function isWork(result: unknown): boolean {
  if (typeof result !== 'object' || result === null) return typeof result === 'function';
  if (Object.getPrototypeOf(result) !== Object.prototype) return Object.hasOwn(result, '~orpc');
  const names = Object.keys(result);
  return (
    names.length > 0 &&
    !names.includes('toJSON') &&
    names.every((name) => typeof Object.getOwnPropertyDescriptor(result, name)?.value === 'function')
  );
}

/**
 * A method that implements a whole router is no route itself. Both libraries generate a handler `<method>_<route>` for
 * each of its routes, and that handler may bypass our decorators altogether.
 */
export function decoratedRouters(methods: readonly DecoratedMethod[]): readonly Warning[] {
  const labels = new Set(methods.filter(implementsRouter).map(({ label }) => label));
  return [...labels].map((method) => warningOf('HANDLER_RETURNS_WORK', { method }));
}

function implementsRouter(method: DecoratedMethod): boolean {
  if (isHttpHandler(method)) return false;
  const prefix = `${String(method.name)}_`;
  return methodsOf(method.owner).some(
    (other) =>
      String(other.name).startsWith(prefix) && isHttpHandler(other) && declaredSourceOf(other) === undefined,
  );
}
