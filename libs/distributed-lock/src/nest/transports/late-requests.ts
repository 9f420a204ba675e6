// With `finishOnShutdown`, ends the traffic that would prolong a drain on transports that cannot be stopped. A request
// is late if it arrived after the drain began. Once a late request has made a locked or idempotent call, its handler
// is closed: further late requests are rejected before it starts. A rejection inside the handler could hit a listener
// that nobody awaits. request-context.ts and `FinishingDrain` call this.

import type { ExecutionContext } from '@nestjs/common';

import { currentRequest, shuttingDown, type RequestScope } from '../../core/index.js';

export interface DispatchedRequest extends RequestScope {
  readonly context: ExecutionContext;
  /**
   * The object of Nest that calls the handler. Each application has its own, so it tells two applications apart even
   * if they share a request-scoped class.
   */
  readonly dispatcher: object | undefined;
}

interface ClosedHandler {
  /** Several classes may inherit one method. */
  readonly type: object;
  readonly method: object;
  readonly sinceMs: number;
}

/** By dispatcher. */
const closedHandlers = new WeakMap<object, readonly ClosedHandler[]>();

/** Closes the handler of the current request, if that arrived at `sinceMs` or later. */
export function closeHandlerIfLate(sinceMs: number): void {
  const request = currentRequest() as DispatchedRequest | undefined;
  if (!request?.dispatcher || !mayReject(request, sinceMs) || isTooLate(request)) return;
  const { context, dispatcher } = request;
  const closed = { type: context.getClass(), method: context.getHandler(), sinceMs };
  closedHandlers.set(dispatcher, [...(closedHandlers.get(dispatcher) ?? []), closed]);
}

/** Returns `handler`, or a function that rejects with `SHUTTING_DOWN` if the handler is closed to this request. */
export function unlessTooLate(request: DispatchedRequest, handler: () => unknown): () => unknown {
  if (!isTooLate(request)) return handler;
  const { context } = request;
  const subject = `The request for ${context.getClass().name}.${context.getHandler().name}`;
  return () => Promise.reject(shuttingDown(subject));
}

function isTooLate(request: DispatchedRequest): boolean {
  const { context, dispatcher } = request;
  const closed = (dispatcher && closedHandlers.get(dispatcher))?.find(
    ({ type, method }) => type === context.getClass() && method === context.getHandler(),
  );
  return closed !== undefined && mayReject(request, closed.sinceMs);
}

/** True for a late request whose sender gets the rejection, and can safely retry. */
function mayReject(request: DispatchedRequest, sinceMs: number): boolean {
  const { arrivedAtMs = -Infinity, isEvent, isFetched, context } = request;
  return arrivedAtMs >= sinceMs && !isEvent && !isFetched && !isNestedField(context);
}

/** The mutation above such a GraphQL field has already run. */
function isNestedField(context: ExecutionContext): boolean {
  type ResolveInfo = { readonly path?: { readonly prev?: object } } | undefined;
  if (context.getType<string>() !== 'graphql') return false;
  return context.getArgByIndex<ResolveInfo>(3)?.path?.prev !== undefined;
}
