// Decides which response headers the record of an `@Idempotent` route stores, and validates the options that name
// headers. The decorator, idempotent-routes.ts and stored-response.ts call it.

import { LockConfigInvalidError } from '../../core/index.js';

/** The headers that describe the result. Others may belong to one request or one user: dates, rate limits, CORS. */
export const DEFAULT_REPLAY_HEADERS: readonly string[] = [
  'Content-Type',
  'Content-Encoding',
  'Content-Disposition',
  'Content-Language',
  'Content-Location',
  'Location',
  'ETag',
  'Last-Modified',
  'Link',
  'Cache-Control',
];

const COOKIE_HEADER = /^(set-)?cookie2?$/i;
/** Headers that are never replayed: a stored value would corrupt the response, or hide that it is a replay. */
const PER_RESPONSE_HEADER =
  /^(content-length|transfer-encoding|connection|keep-alive|idempotency-status|idempotent-replayed)$/i;

/** The default headers, plus those of the option `replayHeaders` that are not among them, ignoring case. */
export function headersToReplay(option: readonly string[] | undefined): readonly string[] {
  if (!option) return DEFAULT_REPLAY_HEADERS;
  const isNew = (name: string): boolean =>
    !DEFAULT_REPLAY_HEADERS.some((known) => known.toLowerCase() === name.toLowerCase());
  return [...DEFAULT_REPLAY_HEADERS, ...option.filter(isNew)];
}

/** @throws {LockConfigInvalidError} the option `header` of `subject` is no header name */
export function checkKeyHeader(subject: string, header: unknown): void {
  if (header !== undefined && !isHeaderName(header))
    throw new LockConfigInvalidError(
      `${subject}: header is ${JSON.stringify(header)}. Write a header name, such as 'X-Request-Key'.`,
    );
}

function isHeaderName(name: unknown): name is string {
  return typeof name === 'string' && /^[\w!#$%&'*+.^`|~-]+$/.test(name);
}

/** @throws {LockConfigInvalidError} the option is no list of header names, or has a header that must not be replayed */
export function checkReplayHeaders(option: unknown): void {
  if (option === undefined) return;
  if (!Array.isArray(option) || !option.every(isHeaderName))
    throw new LockConfigInvalidError(
      `@Idempotent: replayHeaders is ${JSON.stringify(option)}. Write a list of header names, such as ['X-Job-Id'].`,
    );
  for (const name of option) {
    if (COOKIE_HEADER.test(name))
      throw notReplayable(name, 'a stored cookie could give a session to another client');
    if (PER_RESPONSE_HEADER.test(name)) throw notReplayable(name, 'it is set anew for each response');
  }
}

function notReplayable(name: string, why: string): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `@Idempotent: the header "${name}" cannot be replayed, because ${why}. Remove it from replayHeaders.`,
  );
}
