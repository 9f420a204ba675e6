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

/** The body of `fetch()`, a text or a blob is a stream of bytes. One that the application has built usually is not. */
export function hasOwnStream({ body }: Response): boolean {
  if (!body || body.locked) return false;
  try {
    body.getReader({ mode: 'byob' }).releaseLock();
    return false;
  } catch {
    return true;
  }
}
