// Describes the headers and error responses of decorated routes to `@nestjs/swagger`. The boot check calls it for each
// prototype.
//
// It only writes metadata, so that package need not be installed. What the application has declared takes precedence.

import { headerParametersOf, isHttpHandler, successStatusOf } from '../framework/nest-internals.js';
import { isAccepting } from '../locked/accept-fencing-token.js';
import { isLocked } from '../locked/locked-call.js';
import type { DecoratedMethod } from '../methods/method-source.js';
import { decoratedMethodsOf } from '../methods/wrap-method.js';
import { FENCING_TOKEN_HEADER } from '../providers/lock-context.js';
import { DEFAULT_KEY_HEADER } from '../requests/client-key.js';
import { isIdempotent } from '../requests/idempotent-method.js';

/* The metadata keys of `@nestjs/swagger`. */
const PARAMETERS = 'swagger/apiParameters';
const CLASS_HEADERS = 'swagger/apiHeaders';
const RESPONSES = 'swagger/apiResponse';
/** The static method in which its CLI plugin puts the return types of an SWC build. */
const PLUGIN_METADATA = '_OPENAPI_METADATA_FACTORY';

interface Header {
  readonly name: string;
  readonly in: string;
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
const UNAVAILABLE = 'A store is unavailable, or the outcome is unknown. Retry only if Retry-After is set.';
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

export function describeRoutes(owner: object): void {
  const methods = decoratedMethodsOf(owner).filter(isHttpHandler);
  for (const route of new Map(methods.map((method) => [method.name, method])).values()) {
    const contracts = methods.filter(({ name }) => name === route.name).map(contractOf);
    for (const { header } of contracts) if (header) addHeader(route, header);
    addResponses(route, contracts);
  }
}

function contractOf(method: DecoratedMethod): RouteContract {
  if (isIdempotent(method)) {
    const { header: name = DEFAULT_KEY_HEADER, required = true } = method.options;
    const errors = {
      409: 'A request with the same idempotency key is in progress. Retry later.',
      422: 'The idempotency key was used before, with other data.',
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

function addHeader(route: DecoratedMethod, header: Header): void {
  const handler = handlerOf(route);
  const parameters = (Reflect.getMetadata(PARAMETERS, handler) ?? []) as Header[];
  const ofClass = (Reflect.getMetadata(CLASS_HEADERS, route.owner.constructor) ?? []) as Header[];
  const isSame = (name: string): boolean => name.toLowerCase() === header.name.toLowerCase();
  if ([...parameters, ...ofClass].some((one) => one.in === 'header' && isSame(one.name))) return;
  // Swagger merges a `@Headers(name)` parameter with this one only if both have the same spelling.
  const name = headerParametersOf(route).find(isSame) ?? header.name;
  Reflect.defineMetadata(PARAMETERS, [...parameters, { ...header, name }], handler);
}

function addResponses(route: DecoratedMethod, contracts: readonly RouteContract[]): void {
  const handler = handlerOf(route);
  const declared = Reflect.getMetadata(RESPONSES, handler) as object | undefined;
  const ofClass = (Reflect.getMetadata(RESPONSES, route.owner.constructor) ?? {}) as object;
  const responses = Object.defineProperties<Record<string, unknown>>(
    {},
    Object.getOwnPropertyDescriptors(declared ?? defaultResponses(route)),
  );
  const causes = contracts.flatMap(({ errors }) => Object.entries(errors));
  for (const [status] of causes) {
    if (status in responses || status in ofClass) continue;
    const descriptions = new Set(causes.filter(([one]) => one === status).map(([, cause]) => cause));
    responses[status] = problemResponse(status, [...descriptions].join(' '));
  }
  Reflect.defineMetadata(RESPONSES, responses, handler);
}

/**
 * Swagger infers the success response only for a route that has no responses, so it must be added here. It is a getter, because the
 * plugin's metadata is loaded after the boot.
 */
function defaultResponses(route: DecoratedMethod): object {
  return {
    get [successStatusOf(route)](): object {
      const ofPlugin = Reflect.get(route.owner.constructor, PLUGIN_METADATA) as
        (() => Record<string | symbol, { type?: unknown; description?: string } | undefined>) | undefined;
      const { type, description = '' } = ofPlugin?.()[route.name] ?? {};
      return { description, type: [type].flat()[0], isArray: Array.isArray(type) };
    },
  };
}

function problemResponse(status: string, description: string): object {
  const retryAfter = { description: 'Seconds until a retry is safe.', schema: { type: 'integer' } };
  return {
    description,
    ...(RETRYABLE_STATUSES.includes(status) && { headers: { 'Retry-After': retryAfter } }),
    content: { 'application/problem+json': { schema: PROBLEM_SCHEMA } },
  };
}

/** The function that is on the prototype now. A later decorator may have replaced our wrapper. */
function handlerOf({ owner, name }: DecoratedMethod): object {
  return Reflect.get(owner, name) as object;
}
