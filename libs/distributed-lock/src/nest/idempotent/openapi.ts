// Describes the headers and error responses of decorated routes to `@nestjs/swagger`. openapi-module.ts calls it for each
// prototype.
//
// It only writes metadata, so that package need not be installed. What the application has declared takes precedence.
// So the headers and responses that it has declared for the whole document, or on a controller, are left out: the
// metadata of a handler would replace them.

import { headerParametersOf, isHttpHandler, successStatusOf } from '../framework/nest-common.js';
import { isAccepting } from '../locked/accept-fencing-token.js';
import { isLocked } from '../locked/locked-call.js';
import { type DecoratedMethod, chainOf } from '../methods/method-source.js';
import { decoratedMethodsOf } from '../methods/wrap-method.js';
import { FENCING_TOKEN_HEADER } from '../providers/lock-context.js';
import { DEFAULT_KEY_HEADER } from '../requests/client-key.js';
import { isIdempotent } from '../requests/idempotent-method.js';

/** A metadata key of `@nestjs/swagger`. */
const PARAMETERS = 'swagger/apiParameters';
/** The static method in which its CLI plugin puts the return types of an SWC build. */
const PLUGIN_METADATA = '_OPENAPI_METADATA_FACTORY';

/** Marks the metadata that we have extended. Two copies of this package share it. */
const EXTENDED = Symbol.for('nestjs-distributed-lock/openapi');

interface Header extends Parameter {
  readonly required: boolean;
  readonly description: string;
  readonly schema: object;
}

interface RouteContract {
  readonly header?: Header | undefined;
  /** The cause of each error status. */
  readonly errors: Readonly<Record<number, string>>;
}

const BUSY = 'Another request holds a lock that this one needs. Retry later.';
/** The rule is the same on all routes, because a route may pass its key to an idempotent service. */
const UNAVAILABLE =
  'A store is unavailable, or the outcome is unknown. If this operation takes an idempotency key, retry with the same key ' +
  'and data, also after IDEMPOTENCY_UNFINISHED. Stop at the code IDEMPOTENCY_OUTCOME_UNKNOWN, or the outcome committed. ' +
  'Without a key, retry only if Retry-After is set.';
const RETRYABLE_STATUSES = ['409', '423', '503'];

/** See `LockProblem`. */
const PROBLEM_SCHEMA = {
  type: 'object',
  required: ['type', 'title', 'status', 'detail', 'code', 'outcome'],
  properties: {
    type: { type: 'string', example: 'about:blank' },
    title: { type: 'string' },
    status: { type: 'integer' },
    detail: { type: 'string' },
    code: { type: 'string' },
    outcome: { type: 'string', enum: ['not-started', 'unknown', 'committed'] },
  },
};
const RESPONSES = 'swagger/apiResponse';
const CLASS_HEADERS = 'swagger/apiHeaders';

export function describeRoutes(homeObject: object): void {
  noteInheritance(homeObject);
  const methods = decoratedMethodsOf(homeObject).filter(isHttpHandler);
  for (const route of new Map(methods.map((method) => [method.name, method])).values()) {
    const contracts = methods.filter(({ name }) => name === route.name).map(contractOf);
    const headers = contracts.flatMap(({ header }) => header ?? []);
    if (headers.length > 0)
      extendMetadata<Parameter[]>(PARAMETERS, route, [], (declared) => withHeaders(route, declared, headers));
    extendMetadata<object>(RESPONSES, route, {}, (declared) => withResponses(route, declared, contracts));
  }
}

/**
 * Describes a route of `idempotentRoutes` only while `read` runs. An exempt subclass or another application may have the
 * same handler.
 */
export function whileDescribed<Result>(
  method: DecoratedMethod,
  controller: object,
  read: () => Result,
): Result {
  const route = { ...method, controller };
  const handler = handlerOf(route);
  const contract = contractOf(route);
  const parameters = Reflect.getMetadata(PARAMETERS, handler) as Parameter[] | undefined;
  const responses = Reflect.getMetadata(RESPONSES, handler) as object | undefined;
  const set = (key: string, value: object | undefined): unknown =>
    value ? Reflect.defineMetadata(key, value, handler) : Reflect.deleteMetadata(key, handler);
  try {
    set(PARAMETERS, withHeaders(route, parameters, contract.header ? [contract.header] : []));
    set(RESPONSES, withResponses(route, responses, [contract]));
    return read();
  } finally {
    set(PARAMETERS, parameters);
    set(RESPONSES, responses);
  }
}

function contractOf(method: DecoratedMethod): RouteContract {
  if (isIdempotent(method)) {
    const { header: name = DEFAULT_KEY_HEADER, required = true } = method.options;
    const errors = {
      409: 'A request with the same idempotency key is in progress. Retry later, with the same key.',
      422: 'The idempotency key was used before, with other data. Do not retry.',
      423: BUSY,
      503: UNAVAILABLE,
    };
    if (method.keyOf) return { errors };
    const description = 'A new value for each operation, such as a UUID. A retry sends the same value.';
    const schema = { type: 'string', minLength: 1, maxLength: 255 };
    return {
      header: { name, in: 'header', required, description, schema },
      errors: { 400: `The ${name} header is ${required ? 'missing or ' : ''}invalid.`, ...errors },
    };
  }
  if (isAccepting(method)) {
    const { required, from } = method;
    const description = 'The fencing token of the lock that the caller holds.';
    const schema = { type: 'integer', format: 'int64', minimum: 0 };
    const errors = {
      400: 'The fencing token is invalid.',
      409: 'The fencing token is stale. Do not retry.',
      503: UNAVAILABLE,
    };
    return {
      header: from ? undefined : { name: FENCING_TOKEN_HEADER, in: 'header', required, description, schema },
      errors: required ? { ...errors, 428: 'The fencing token is missing.' } : errors,
    };
  }
  const rejectsWhenBusy = isLocked(method) && method.onBusy === 'throw';
  return { errors: rejectsWhenBusy ? { 423: BUSY, 503: UNAVAILABLE } : { 503: UNAVAILABLE } };
}

/**
 * Replaces the metadata of the handler with a view that calls `extend` at each access. The global declarations and the
 * metadata of Swagger's plugin exist only after the boot.
 */
function extendMetadata<Value extends object>(
  key: string,
  route: DecoratedMethod,
  empty: Value,
  extend: (declared: Value | undefined) => Value,
): void {
  const handler = handlerOf(route);
  let declared = Reflect.getMetadata(key, handler) as Value | undefined;
  if (declared && EXTENDED in declared) return;
  const view = new Proxy(empty, {
    get: (_, name): unknown => Reflect.get(extend(declared), name),
    set: (_, name, value) => Reflect.set((declared = extend(declared)), name, value),
    has: (_, name) => name === EXTENDED || name in extend(declared),
    ownKeys: () => Reflect.ownKeys(extend(declared)),
    getOwnPropertyDescriptor: (_, name) => Reflect.getOwnPropertyDescriptor(extend(declared), name),
  });
  Reflect.defineMetadata(key, view, handler);
}

function withHeaders(
  route: DescribedRoute,
  declared: Parameter[] | undefined,
  headers: readonly Header[],
): Parameter[] {
  const parameters = [...(declared ?? [])];
  for (const header of headers) {
    const isSame = (name: string): boolean => name.toLowerCase() === header.name.toLowerCase();
    const known = [...parameters, ...declaredParameters(route)];
    if (known.some((one) => one.in === 'header' && isSame(one.name))) continue;
    // Swagger merges a `@Headers(name)` parameter with this one only if both have the same spelling.
    parameters.push({ ...header, name: headerParametersOf(route).find(isSame) ?? header.name });
  }
  return parameters;
}

function withResponses(
  route: DescribedRoute,
  declared: object | undefined,
  contracts: readonly RouteContract[],
): object {
  const responses: Record<string, unknown> = { ...(declared ?? defaultResponses(route)) };
  const elsewhere = declaredStatuses(route);
  const causes = contracts.flatMap(({ errors }) => Object.entries(errors));
  for (const [status] of causes) {
    if (status in responses || elsewhere.includes(status)) continue;
    const descriptions = new Set(causes.filter(([one]) => one === status).map(([, cause]) => cause));
    responses[status] = problemResponse(status, [...descriptions].join(' '));
  }
  return responses;
}

/** Swagger infers the success response only for a route that has no responses, so it must be added here. */
function defaultResponses(route: DecoratedMethod): object {
  const ofPlugin = Reflect.get(route.homeObject.constructor, PLUGIN_METADATA) as
    (() => Record<string | symbol, { type?: unknown; description?: string } | undefined>) | undefined;
  const { type, description = '' } = ofPlugin?.()[route.name] ?? {};
  return { [successStatusOf(route)]: { description, type: [type].flat()[0], isArray: Array.isArray(type) } };
}

function problemResponse(status: string, description: string): object {
  const retryAfter = { description: 'Seconds to wait before a retry.', schema: { type: 'integer' } };
  return {
    description,
    ...(RETRYABLE_STATUSES.includes(status) && { headers: { 'Retry-After': retryAfter } }),
    content: { 'application/problem+json': { schema: PROBLEM_SCHEMA } },
  };
}

/** The function that is on the prototype now. A later decorator may have replaced our wrapper. */
function handlerOf({ homeObject, name }: DecoratedMethod): object {
  return Reflect.get(homeObject, name) as object;
}

interface Parameter {
  readonly name: string;
  readonly in: string;
}

/** Where `DocumentBuilder` keeps its global declarations before version 12.1. Later versions have them only in its result. */
interface SwaggerGlobals {
  readonly SwaggerGlobalParametersStorage?: { getAll(): readonly Parameter[] };
  readonly SwaggerGlobalResponsesStorage?: { getAll(): object };
}

/** For each prototype with decorated methods, itself and the prototypes that inherit from it. */
const heirs = new WeakMap<object, Set<object>>();

function noteInheritance(prototype: object): void {
  for (const homeObject of chainOf(prototype))
    if (decoratedMethodsOf(homeObject).length > 0) heirs.getOrInsert(homeObject, new Set()).add(prototype);
}

interface DescribedRoute extends DecoratedMethod {
  /** The prototype of the one controller that is described. Default: all that share the handler. */
  readonly controller?: object;
}

function declaredParameters(route: DescribedRoute): readonly Parameter[] {
  const global = (globalThis as SwaggerGlobals).SwaggerGlobalParametersStorage?.getAll() ?? [];
  return [...global, ...ofControllers<Parameter[]>(CLASS_HEADERS, route).flat()];
}

function declaredStatuses(route: DescribedRoute): readonly string[] {
  const global = (globalThis as SwaggerGlobals).SwaggerGlobalResponsesStorage?.getAll() ?? {};
  return [global, ...ofControllers<object>(RESPONSES, route)].flatMap((responses) => Object.keys(responses));
}

/** All classes that inherit a route share its handler, so a declaration on one of them counts for all. */
function ofControllers<Value>(key: string, { homeObject, name, controller }: DescribedRoute): Value[] {
  return (controller ? [controller] : [...(heirs.get(homeObject) ?? [])])
    .filter((heir) => Reflect.get(heir, name) === Reflect.get(homeObject, name))
    .map((heir) => Reflect.getMetadata(key, heir.constructor) as Value | undefined)
    .filter((value) => value !== undefined);
}
