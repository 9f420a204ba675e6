// Recognizes the bodies that Nest 12 sends beside Node's streams, for `@Locked` and `@Idempotent` on a route.

/** As Nest does, it also accepts a `Response` of another realm or of the package undici. */
export function isWebResponse(value: unknown): value is Response {
  return typeof value === 'object' && Object.prototype.toString.call(value) === '[object Response]';
}

/** True for an async generator, or another async iterable that is no stream of Node or of the web. */
export function isPlainAsyncIterable(value: unknown): value is AsyncIterable<unknown> {
  if (typeof value !== 'object' || value === null) return false;
  return Symbol.asyncIterator in value && !('pipe' in value || 'getReader' in value);
}

/** It is on the getter that {@link watchFetchedBodies} installs, so that all copies of this package share one. */
const FETCHED_BODIES = Symbol.for('nestjs-distributed-lock/fetched-bodies');

type BodyGetter = ((this: Response) => ReadableStream | null) & { [FETCHED_BODIES]?: WeakSet<object> };

let fetchedBodies: WeakSet<object> | undefined;

/**
 * Notes each stream that code takes from a response of `fetch()`. In `new Response(upstream.body)`, nothing else tells it
 * from a stream of the application.
 */
export function watchFetchedBodies(): void {
  if (fetchedBodies) return;
  const { prototype } = Object(globalThis.Response) as { readonly prototype?: object };
  const found =
    prototype && (Reflect.getOwnPropertyDescriptor(prototype, 'body')?.get as BodyGetter | undefined);
  const bodies = (fetchedBodies = found?.[FETCHED_BODIES] ?? new WeakSet());
  if (!found || found[FETCHED_BODIES]) return;
  const get: BodyGetter = function () {
    const body = found.call(this);
    if (body && this.type !== 'default') bodies.add(body);
    return body;
  };
  Reflect.defineProperty(prototype, 'body', { get: Object.assign(get, { [FETCHED_BODIES]: bodies }) });
}

/** True for a `Response` with an unread body, unless that comes from `fetch()`. Reading it may run the application's code. */
export function hasOwnBody(value: unknown): value is Response {
  if (!isWebResponse(value) || value.type !== 'default' || value.bodyUsed) return false;
  const { body } = value;
  return body?.locked === false && !fetchedBodies?.has(body);
}
