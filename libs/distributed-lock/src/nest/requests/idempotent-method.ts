// Defines the options of `@Idempotent`, and collects what each call needs to know about its method. The decorator calls
// it when a class is loaded.

import { LockConfigInvalidError, startsWithOneCall, warnDeprecated } from '../../core/index.js';
import type { RunOnceOptions } from '../../idempotency/index.js';
import { isHttpHandler, nestParametersOf, type NestParameters } from '../framework/nest-internals.js';
import type { UserFunction } from '../methods/app-services.js';
import { filledParametersOf } from '../methods/filled-parameters.js';
import { keyOfMethod, type KeyOf, type KeySource } from '../methods/method-key.js';
import {
  declaredSourceOf,
  readMethodSource,
  resultKindOf,
  stableNamesOf,
  type DecoratedMethod,
} from '../methods/method-source.js';

/**
 * Options of `@Idempotent`. Durations are milliseconds. Omitted options come from the module's
 * `idempotency.defaults`.
 */
export interface IdempotentOptions extends Omit<
  RunOnceOptions<unknown>,
  | 'fingerprint'
  | 'equivalentFingerprints'
  | 'comparesAllVersions'
  | 'minRetryMs'
  | 'around'
  | 'pairedLock'
  | 'steps'
  | 'signal'
> {
  /**
   * Lets a replica finish a call that stopped halfway through its steps, even if no client retries. The arguments are
   * stored while the call is unfinished, so pass ids. The method must be in a singleton service, and have a
   * `@CurrentAttempt()` parameter. It also needs a business key, which is a key written in the decorator:
   * `@Idempotent('payment:<id>')`. Default false.
   */
  readonly recover?: boolean;
  /**
   * The operation name, which is part of the stored key. When you rename a method or route that has no business key,
   * set the old name here, or retries run again. Do not add `name` to a method with a business key: its calls would no
   * longer find their existing records. By default, a route with a header key is named like `POST /route/:id`, a method
   * with a business key has no name, and any other is named `Class.method`.
   */
  readonly name?: string;
  /**
   * Returns the id of the user, a string or a number, so that each user has a separate record. On a route or resolver
   * whose client sends the key, the function gets the request: `(request) => request.user.id`. Otherwise it gets the
   * method's arguments. With `'anybody'`, all users share one record.
   *
   * Default: a business key, such as `'order:<id>'`, has one record for all users. Other keys use the `caller` of
   * `forRoot({ idempotency })`, or else the id of the current request's user.
   */
  readonly caller?: 'anybody' | UserFunction<string | number | undefined>;
  /**
   * Declares that another method has the same business key on purpose, so that only one of them runs. Set it on both
   * methods, or the boot reports `BUSINESS_KEY_SHARED`. Default false.
   */
  readonly sharedKey?: boolean;
  /**
   * What happens if the client sends no key. `true` rejects the request, and `false` runs it every time. Default: true
   * for HTTP routes and GraphQL resolvers, and wherever you set `header`. Other handlers, such as those of messages,
   * by default use the payload as the key, so two equal messages run only once.
   */
  readonly required?: boolean;
  /**
   * The header or gRPC metadata with the key. Default: `Idempotency-Key`. In a WebSocket gateway it is a field of the
   * message, `idempotencyKey`.
   */
  readonly header?: string;
  /** Further response headers that a route stores and replays, such as `['X-Job-Id']`. Cookies are rejected. Default: none. */
  readonly replayHeaders?: readonly string[];
  /** The tenant of the record, or null for none. Default: the result of `forRoot({ tenant })`. */
  readonly tenant?: string | null;
  /** @deprecated Use `caller`. For `'global'`, use `caller: 'anybody', tenant: null`. */
  readonly scope?: 'global' | ((...args: never[]) => string | undefined);
  /**
   * Selects the arguments that a retry must match: `(job) => job.data`. A call with the same key and other values
   * throws `IDEMPOTENCY_KEY_REUSED`. `false` compares nothing. Default: route parameters, query, body and files over
   * HTTP, otherwise all arguments except Nest contexts.
   */
  readonly fingerprint?: false | UserFunction<unknown>;
}

/** A method with `@Idempotent`. */
export interface IdempotentMethod extends DecoratedMethod {
  /**
   * Computes the business key, which is the key declared in the decorator. Undefined if there is none: the key then
   * comes in a header, or is computed from the arguments.
   */
  readonly keyOf: KeyOf | undefined;
  readonly options: IdempotentOptions;
  /** The positions of the parameters whose values this library injects. They are left out of the fingerprint. */
  readonly filledParameters: readonly number[];
  /** The parameter names, by which a recovery detects moved parameters. `''` for one without a stable name. Empty if the source cannot be read. */
  readonly parameterNames: readonly string[];
  readonly nestParameters: NestParameters;
  /**
   * The position of the hidden request argument. It follows the method's own parameters and the hidden argument for the
   * header of a fencing token.
   */
  readonly requestIndex: number;
  /**
   * Whether the method's source assigns nothing and makes at most one call, up to and including its first `await`
   * statement. If so, and that call fails without starting, the method is taken to have had no effect. Decorators are
   * ignored.
   */
  readonly startsWithOneCall: boolean;
}

/** Caches a fact that is read from a method's metadata. Call the result only at run time, when all decorators have been applied. */
export function oncePerMethod(
  read: (method: IdempotentMethod) => boolean,
): (method: IdempotentMethod) => boolean {
  const known = new WeakMap<IdempotentMethod, boolean>();
  return (method) => {
    if (!known.has(method)) known.set(method, read(method));
    return known.get(method) === true;
  };
}

export function isIdempotent(method: DecoratedMethod): method is IdempotentMethod {
  return method.decorator === '@Idempotent';
}

/**
 * @param declaredIn given if the decorator is on the class: the prototype that declares the method
 * @throws {LockConfigInvalidError} the template does not fit the method, or its result cannot be stored
 */
export function idempotentMethod(
  decorated: DecoratedMethod,
  key: KeySource | undefined,
  options: IdempotentOptions,
  declaredIn?: object,
): IdempotentMethod {
  const { owner, name, label } = decorated;
  const place = { ...decorated, owner: declaredIn ?? owner };
  const source = readMethodSource(place);
  // A method that returns an Observable is rejected, unless it is a route of an `@Idempotent` class. A route sends the
  // Observable's last value, and that value can be stored.
  const isRouteOfClass = declaredIn !== undefined && isHttpHandler({ owner: declaredIn, name });
  if (resultKindOf(decorated, source) !== 'promise' && !isRouteOfClass) {
    throw new LockConfigInvalidError(
      `@Idempotent on ${label}: it returns a stream, which cannot be stored and replayed. Return a promise of one ` +
        'value, e.g. lastValueFrom(…).',
    );
  }
  const parameters = source?.parameters;
  const count = parameters?.length ?? decorated.method.length;
  const declared = declaredSourceOf(place);
  return {
    ...decorated,
    keyOf: key === undefined ? undefined : keyOfMethod(key, { ...decorated, parameters }),
    options: withScopeTranslated(options),
    filledParameters: (filledParametersOf(owner).get(name) ?? []).map(({ index }) => index),
    parameterNames: stableNamesOf(parameters ?? []),
    nestParameters: nestParametersOf(decorated, count),
    requestIndex: count + 1,
    startsWithOneCall: declared !== undefined && startsWithOneCall(declared),
  };
}

function withScopeTranslated({ scope, ...options }: IdempotentOptions): IdempotentOptions {
  if (scope === undefined) return options;
  warnDeprecated(
    '@Idempotent({ scope })',
    "Rename a function to caller. For 'global', use { caller: 'anybody', tenant: null }. Stored records stay valid.",
  );
  return scope === 'global' ? { caller: 'anybody', tenant: null, ...options } : { caller: scope, ...options };
}
