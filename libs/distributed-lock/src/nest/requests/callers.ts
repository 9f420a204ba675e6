// Identifies the sender of a request on any transport, so that one user never gets another's stored result. The files
// in idempotent/ call it.

import { types } from 'node:util';

import { callUserFunction, captureContext, LockConfigInvalidError } from '../../core/index.js';
import type { AppIdempotency, CallerOfRequest } from '../methods/app-services.js';
import type { CallerRequest } from '../transports/transport.js';
import type { IdempotentMethod } from './idempotent-method.js';

/**
 * Identifies the sender by the module's `caller` function, or without one by the user's id. Undefined if that yields no
 * name.
 */
export function senderOf(
  { caller }: Pick<AppIdempotency, 'caller'>,
  request: CallerRequest,
): string | undefined {
  if (!caller) return userIdOf(request);
  const name = tryCaller(caller, request);
  if (name === undefined || request.user) return name;
  // A fallback value, as in `user?.id ?? 'guest'`, does not identify a sender. To detect one, call the function again
  // with an empty request and no async context. If it returns the same name, that name is a fallback.
  return name === outsideRequests.runInAsyncScope(() => tryCaller(caller, { headers: {} }))
    ? undefined
    : name;
}

/** An empty async context. */
const outsideRequests = captureContext('anonymous-caller');

function tryCaller(caller: CallerOfRequest, request: CallerRequest): string | undefined {
  try {
    return nameFromResult(caller(request));
  } catch {
    return undefined; // The application's `caller` function expects a user, and this request has none.
  }
}

/**
 * Identifies the sender of an HTTP or GraphQL request that has an idempotency key from the client. Undefined if there
 * is no user and no `caller` function.
 * @throws {LockConfigInvalidError} the `caller` function returns no name, or the user has no id
 */
export function requireSender(
  method: IdempotentMethod,
  { caller }: AppIdempotency,
  request: CallerRequest,
): string | undefined {
  if (caller) return nameByFunction(method, 'forRoot({ idempotency: { caller } })', caller, [request]);
  if (!request.user) return undefined;
  const id = userIdOf(request);
  if (id === undefined) throw notIdentified(method, `Write ${CALLER_ADVICE}`);
  return id;
}

/**
 * Identifies the user who receives this HTTP response. Users share the record of a business key, but interceptors and
 * filters may show one user more than another. So a stored response body is replayed only to the user who first
 * received it.
 *
 * Returns `''` for an anonymous request, and if the method has a `caller` option or no business key. Returns undefined
 * if the request has credentials that identify no user.
 */
export function readerOf(
  method: IdempotentMethod,
  app: AppIdempotency,
  request: CallerRequest,
): string | undefined {
  if (!isSharedByAllCallers(method) || !credentialsOf(request)) return '';
  return app.caller ? tryCaller(app.caller, request) : userIdOf(request);
}

/**
 * Whether all callers share one record per key: the decorator declares the key (a business key), and has no `caller`
 * option.
 */
export function isSharedByAllCallers({ keyOf, options }: IdempotentMethod): boolean {
  return keyOf !== undefined && options.caller === undefined;
}

/** The id of the user that Passport and most guards put into the request. */
export function userIdOf({ user }: CallerRequest): string | undefined {
  const { id, sub } = Object(user) as { readonly id?: unknown; readonly sub?: unknown };
  return nameFrom(id ?? sub);
}

/**
 * As {@link userIdOf}, but also accepts `user.userId`, as in Nest's guide to Passport. `userIdOf` itself must not
 * accept it, because that would change fingerprints that are already stored.
 */
export function anyUserIdOf(request: CallerRequest): string | undefined {
  return userIdOf(request) ?? nameFrom((Object(request.user) as { readonly userId?: unknown }).userId);
}

const CREDENTIAL_HEADERS = ['authorization', 'cookie', 'x-api-key'];

/**
 * The credentials that distinguish unidentified senders. Null for an anonymous request. Only a hash of them may be
 * stored.
 */
export function credentialsOf({ user, headers = {} }: CallerRequest): readonly unknown[] | null {
  const values = CREDENTIAL_HEADERS.map((name) => headers[name]);
  if (!user) return values.some((value) => value !== undefined) ? values : null;
  // A user entity may be circular, so only its own scalar fields count.
  const fields = Object.entries(user).filter(([, value]) => Object(value) !== value);
  return [...values, Object(user) === user ? fields : user];
}

/**
 * Calls a `caller` function of the application.
 *
 * @param place where the application has set it
 * @throws {LockConfigInvalidError} it returns no id, or a value that several callers may share
 */
export function nameByFunction(
  method: IdempotentMethod,
  place: string,
  caller: (...args: never[]) => unknown,
  args: readonly unknown[],
): string {
  const result = callUserFunction(caller, args, () => [
    `The caller function in ${place}, called for ${method.label},`,
    "It gets the request if the client sends the key, and otherwise the method's arguments. If it reads request.user, " +
      'a guard must set that first. On a login, write @SkipIdempotency() in place of @Idempotent. ' +
      PUBLIC_ROUTE_ADVICE,
  ]);
  const name = nameFromResult(result);
  if (name !== undefined) return name;
  throw notIdentified(method, `The caller function in ${place} returned ${describeWithFix(result)}`);
}

/**
 * Describes what a `caller` function has returned instead of an id, and the fix. It never prints an object, which may
 * contain secrets.
 */
function describeWithFix(result: unknown): string {
  if (types.isPromise(result))
    return 'a promise. Make it synchronous: look the user up in a guard, and read the id from the request.';
  if (result === undefined || result === null || result === '' || typeof result === 'number')
    return (
      `${result === '' ? 'an empty string' : String(result)}. Return the id from a field that your guard sets, such as sub ` +
      'in a JWT, and let the guard reject requests without it. On a login, write @SkipIdempotency() in place of ' +
      `@Idempotent. ${PUBLIC_ROUTE_ADVICE}`
    );
  return `${typeof result === 'object' ? 'an object' : `a ${typeof result}`}. Return the id as a string or a number.`;
}

function notIdentified({ label }: IdempotentMethod, advice: string): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `The caller of ${label} is not identified, so one caller could get another's response. It did not run. ${advice}`,
  );
}

/**
 * Converts the result of a `caller` function to a caller's name, with {@link nameFrom}. If the result is a promise,
 * nothing awaits it, so its rejection is handled here.
 */
function nameFromResult(result: unknown): string | undefined {
  if (types.isPromise(result)) result.catch(() => undefined);
  return nameFrom(result);
}

/** Converts an id to a caller's name. Undefined for values that two callers may have in common, such as '' and NaN. */
export function nameFrom(value: unknown): string | undefined {
  if (typeof value === 'string' && value !== '') return value;
  return Number.isFinite(value) ? String(value) : undefined;
}

const PUBLIC_ROUTE_ADVICE =
  "On a public route, write @Idempotent({ caller: 'anybody' }), with required: false if clients may omit the key.";

const CALLER_ADVICE =
  '@Idempotent({ caller: (request) => request.user.id }), or the same in ' +
  "forRoot({ idempotency: { caller } }). If all callers may see every response, write caller: 'anybody'. " +
  'A new decorator needs required: false if clients may omit the key.';
