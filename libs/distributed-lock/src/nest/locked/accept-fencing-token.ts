// Defines the `@AcceptFencingToken` decorator, which applications put on handlers that write under their caller's lock.
// It reads and checks the received token, and runs the handler with it.

import { createParamDecorator, type ExecutionContext } from '@nestjs/common';
import { defer, isObservable, Observable, of } from 'rxjs';
import { mergeMap } from 'rxjs/operators';

import {
  callUserFunction,
  beginReceivedTokens,
  globalSlot,
  labelledKey,
  LockConfigInvalidError,
  type OptionRules,
  readSettings,
  type Settings,
  TokenInvalidError,
  TokenRequiredError,
  tryParseToken,
  valueRule,
  type OpenReceivedTokens,
  type TokenOrigin,
} from '../../core/index.js';
import {
  addHiddenParameter,
  argumentCountOf,
  hiddenPositionsOf,
  removeHiddenParameters,
} from '../framework/nest-common.js';
import { locksFor, standaloneLocks } from '../methods/app-services.js';
import { GETS_ARGUMENTS, keyOfMethod, type KeyOf, type KeySource } from '../methods/method-key.js';
import type { MethodCall } from '../methods/method-plan.js';
import {
  chainOf,
  isStaticHomeObject,
  readMethodSource,
  resultKindOf,
  type DecoratedMethod,
  type Method,
} from '../methods/method-source.js';
import { decoratedMethodsOf, wrapMethod } from '../methods/wrap-method.js';
import { FENCING_TOKEN_HEADER } from '../providers/lock-context.js';
import { currentExecutionContext } from '../transports/request-context.js';
import type { Fits } from './method-types.js';

/** Where a call carries its fencing token, and which store issued it. */
export interface AcceptFencingTokenOptions<From extends TokenSource = TokenSource> {
  /**
   * The lock store in which the caller holds its lock. Tokens of different stores cannot be compared.
   *
   * If this service uses that store too, give its name from `forRoot({ stores })`. Otherwise write
   * `{ elsewhere: 'billing' }`, with a name of your choice for that store. Default: the store of `forRoot({ store })`.
   */
  readonly store?: TokenOrigin;
  /**
   * `false` accepts calls without a token. Such a call must take the lock itself before it writes a `@FencedBy` entity.
   * Default true.
   */
  readonly required?: boolean;
  /**
   * Reads the token, a number or its digits, from the arguments: `(job) => job.data.fencingToken`. Default:
   * the `Fencing-Token` HTTP header.
   */
  readonly from?: From;
}

/** Finds the token among the arguments of the handler. Undefined or null: there is none. */
export type TokenSource = (...args: never[]) => number | string | null | undefined;

/** What `@AcceptFencingToken(…)` returns. It checks the handler against the key and `from`. */
export type AcceptingDecorator<K, From extends TokenSource> = <M extends Method>(
  target: object,
  name: string | symbol,
  descriptor?: TypedPropertyDescriptor<M> & Fits<M, K, 'throw'> & FitsSource<M, From>,
) => void;

/** Without the option `from`, the compiler infers the whole {@link TokenSource} type, and nothing is checked. */
type FitsSource<M extends Method, From> = [TokenSource] extends [From] ? unknown : Fits<M, From, 'throw'>;

/**
 * Lets a handler write under a lock that its caller holds. The caller sends the fencing token of that lock,
 * e.g. with `fencingHeaders()`.
 *
 * The handler takes no lock. Its guarded writes pass until a newer token arrives. So several calls with one
 * token may run concurrently.
 *
 * A newer token is trusted, and from then on every older one is rejected. So only callers that you trust may
 * reach the handler.
 *
 * @example
 * class Ledger {
 *   @ Post('invoices/:id/booking')
 *   @ AcceptFencingToken('invoice:<id>')
 *   async book(@Param('id') id: string): Promise<void> {}
 *
 *   @ MessagePattern('book')
 *   @ AcceptFencingToken('invoice:<order.id>', { from: (order: { fencingToken: number }) => order.fencingToken })
 *   async onMessage(order: { id: string; fencingToken: number }): Promise<void> {}
 * }
 *
 * @param key the lock that the caller holds, made of the handler's own parameters as for `@Locked`. If no database of this application
 * guards rows of this key, the token is only passed on to other services
 * @param options where the token is, if it does not come in a header
 * @throws {TokenRequiredError} from a call (HTTP 428): it came without a token. The handler did not run
 * @throws {TokenInvalidError} from a call (400): the token is no number, there are two, or it is more than a minute ahead of the clock of
 * the database. The handler did not run
 * @throws {FencedOutError} from a call: a newer token has arrived. Either the handler did not run (409), or its next write was
 * rejected (503)
 * @throws {StoreUnavailableError} from a call (503): the database did not respond. The handler did not run
 * @throws {LockKeyInvalidError} from a call (400): a value in the key is missing. The handler did not run
 * @throws {LockConfigInvalidError} when the class is loaded: the key names no parameter, or this is no handler
 */
export function AcceptFencingToken<K extends KeySource, From extends TokenSource = TokenSource>(
  key: K,
  given: AcceptFencingTokenOptions<From> = {},
): AcceptingDecorator<K, From> {
  const options = readSettings('@AcceptFencingToken', given, RULES);
  return (...target) => {
    const describe = (decorated: DecoratedMethod): AcceptingMethod =>
      acceptingMethod(decorated, key, options);
    const { homeObject, name, from, headerIndex } = wrapMethod(
      '@AcceptFencingToken',
      target,
      describe,
      accept,
    );
    if (!from) addHiddenParameter({ homeObject, name }, headerIndex, TokenHeaderParameter());
  };
}

const RULES = {
  store: 'any',
  required: valueRule('flag', true),
  from: 'function',
} satisfies OptionRules<AcceptFencingTokenOptions>;

/** A method with `@AcceptFencingToken`. */
export interface AcceptingMethod extends DecoratedMethod {
  readonly keyOf: KeyOf;
  readonly returnsObservable: boolean;
  readonly store: TokenOrigin | undefined;
  readonly required: boolean;
  readonly from: TokenSource | undefined;
  /** The lowest position of the {@link TokenHeader} argument, after the method's own parameters. */
  readonly headerIndex: number;
}

export function isAccepting(method: DecoratedMethod): method is AcceptingMethod {
  return method.decorator === '@AcceptFencingToken';
}

function acceptingMethod(
  decorated: DecoratedMethod,
  key: KeySource,
  { store, required, from }: Settings<AcceptFencingTokenOptions, typeof RULES>,
): AcceptingMethod {
  const source = readMethodSource(decorated);
  const kind = resultKindOf(decorated, source);
  if (kind === 'async-iterable')
    throw configError(decorated, 'an async generator runs when it is read, not when it is called');
  if (isStaticHomeObject(decorated.homeObject) && !from)
    throw configError(decorated, 'a static method is no handler. Write { from }');
  return {
    ...decorated,
    keyOf: keyOfMethod(key, { ...decorated, parameters: source?.parameters }),
    returnsObservable: kind === 'observable',
    store,
    required,
    from,
    headerIndex: argumentCountOf(decorated, source?.parameters.length ?? decorated.method.length),
  };
}

function configError({ label }: DecoratedMethod, why: string): LockConfigInvalidError {
  return new LockConfigInvalidError(`@AcceptFencingToken on ${label}: ${why}.`);
}

type AcceptingCall = MethodCall<AcceptingMethod>;

function accept(call: AcceptingCall): Promise<unknown> | Observable<unknown> {
  if (!call.method.returnsObservable) return runWithToken(call);
  return defer(() => runWithToken(call)).pipe(
    mergeMap((result) => (isObservable(result) ? result : of(result))),
  );
}

/** Checks the token against the fences, and runs the handler with it. */
async function runWithToken(call: AcceptingCall): Promise<unknown> {
  const { method, self } = call;
  const locks = locksFor(method, self);
  const [args, header] = splitHeader(call);
  if (!header && !method.from && isDirectTestCall()) return call.proceed(args);
  const token = tokenOf(method, args, header);
  if (token === undefined) return call.proceed(args);
  const received = { key: labelledKey(method.keyOf(args)).key, token };
  await locks.acceptToken(received, method.store);
  return runWithReceivedTokens(beginReceivedTokens([received]), () => call.proceed(args));
}

const isWaived = globalSlot<true>('tokenHeaderWaived');

/** For `LockTesting.setup()`: a test may call a route directly, and then has no header for the token. */
export function waiveTokenHeader(): void {
  isWaived.value = true;
}

function isDirectTestCall(): boolean {
  return isWaived.value === true && standaloneLocks() !== undefined && !currentExecutionContext();
}

/** Reads the token of a call. Undefined if there is none and it is optional. */
function tokenOf(
  method: AcceptingMethod,
  args: readonly unknown[],
  header: TokenHeader | undefined,
): number | undefined {
  const { label, required, from } = method;
  const given = from
    ? callUserFunction(from, args, () => [`The function from of ${label}`, GETS_ARGUMENTS])
    : valueOf(header, label);
  if (given !== undefined && given !== null) return readToken(given, label);
  if (!required) return undefined;
  throw new TokenRequiredError(
    `${label} was called without a fencing token, and did not run. Send the token of your lock with the call: in the header ` +
      `${FENCING_TOKEN_HEADER}, which fencingHeaders() makes, or where its option "from" looks.`,
  );
}

function valueOf(header: TokenHeader | undefined, label: string): unknown {
  if (!header || header.transport === 'http') return header?.value;
  throw new LockConfigInvalidError(
    `${label} takes its fencing token from an HTTP header, and was called by "${header.transport}". It did not run. ` +
      'Specify where the token is: @AcceptFencingToken(key, { from: (data) => data.fencingToken }).',
  );
}

/** Runs the handler with the received tokens. If it returns an Observable, the subscription runs with them too. */
async function runWithReceivedTokens(tokens: OpenReceivedTokens, handler: () => unknown): Promise<unknown> {
  try {
    const result = await tokens.run(handler);
    if (isObservable(result)) return observeWithReceivedTokens(tokens, result);
    tokens.end();
    return result;
  } catch (error) {
    tokens.end();
    throw error;
  }
}

function observeWithReceivedTokens(
  tokens: OpenReceivedTokens,
  source: Observable<unknown>,
): Observable<unknown> {
  return new Observable((subscriber) => {
    subscriber.add(() => tokens.end());
    const inner = tokens.run(() =>
      source.subscribe({
        next: (value) => subscriber.next(value),
        error: (error: unknown) => subscriber.error(error),
        complete: () => subscriber.complete(),
      }),
    );
    subscriber.add(inner);
  });
}

/**
 * @param given a number, or its digits
 * @throws {TokenInvalidError} it is something else, e.g. two tokens
 */
function readToken(given: unknown, label: string): number {
  const token = tryParseToken(given);
  if (token !== null) return token;
  throw new TokenInvalidError(
    `${label} was sent ${describe(given)} as fencing token, and did not run. A token is one safe integer; HTTP libraries ` +
      'join a header that was sent twice with a comma.',
  );
}

/**
 * The `Fencing-Token` header of a request. Nest passes it after the handler's own arguments, and the handler never sees
 * it.
 */
export class TokenHeader {
  constructor(
    /** The context type of the call, such as `http` or `rpc`. Only `http` has headers. */
    readonly transport: string,
    /** Undefined when the request has no such header. */
    readonly value: unknown,
  ) {}
}

/** Makes Nest pass a {@link TokenHeader}. */
const TokenHeaderParameter = createParamDecorator((_data: unknown, context: ExecutionContext) => {
  const transport = context.getType<string>();
  if (transport !== 'http') return new TokenHeader(transport, undefined);
  const request = context.switchToHttp().getRequest<{ readonly headers?: Record<string, unknown> }>();
  return new TokenHeader(transport, request.headers?.[FENCING_TOKEN_HEADER.toLowerCase()]);
});

/**
 * Moves the header behind the parameters that were decorated after `@AcceptFencingToken`, as a generator of controllers
 * or a subclass does. Call it at boot. Base classes come first, because a subclass may share their metadata.
 */
export function moveTokenHeaders(prototype: object): void {
  const names = new Set<string | symbol>();
  for (const homeObject of chainOf(prototype).reverse()) {
    for (const { name } of decoratedMethodsOf(homeObject).filter(isAccepting)) names.add(name);
    for (const name of names) {
      const place = { homeObject, name };
      const count = argumentCountOf(place, 0);
      const positions = hiddenPositionsOf(place, 'token');
      if (positions.every((index) => index >= count)) continue;
      removeHiddenParameters(place, 'token');
      addHiddenParameter(place, Math.max(count, ...positions), TokenHeaderParameter());
    }
  }
}

function splitHeader({ args }: AcceptingCall): [args: readonly unknown[], header?: TokenHeader] {
  const header = args.findLast((one) => one instanceof TokenHeader);
  return header ? [args.filter((one) => one !== header), header] : [args];
}

/** A caller may send anything, so messages and logs show at most this many characters of it. */
const LONGEST_SHOWN = 40;

function describe(given: unknown): string {
  if (typeof given === 'string') return JSON.stringify(given.slice(0, LONGEST_SHOWN));
  return typeof given === 'number' ? String(given) : `a value of type ${typeof given}`;
}
