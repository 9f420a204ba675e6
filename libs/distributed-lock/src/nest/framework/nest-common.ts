// Reads the private metadata that the decorators of `@nestjs/common` set. Names outside Nest's public API appear only
// in this folder, and nest-internals.spec.ts fails if a version of Nest drops one.

import 'reflect-metadata';

import { HttpStatus, RequestMethod } from '@nestjs/common';

import { ownValueOf, unlessItThrows } from './unless-it-throws.js';

/** The metadata key of a route's path, set by `@Get()`, `@Post()` and so on. */
const HTTP_PATH = 'path';
/** The HTTP method of a route, as a `RequestMethod`. */
export const HTTP_METHOD = 'method';
/** The metadata key of `@Version()`, and of the option `version` of `@Controller()`. */
const VERSION = '__version__';
/** The metadata key of `@HttpCode()`. */
const HTTP_CODE = '__httpCode__';
/** The metadata key of `@Sse()`. */
const SERVER_SENT_EVENTS = '__sse__';
/** The metadata key that `@Res({ passthrough: true })` sets. */
const PASSTHROUGH = '__responsePassthrough__';
const INTERCEPTORS = '__interceptors__';
/** The metadata key of the exception types that a filter lists in `@Catch()`. */
const CAUGHT_TYPES = '__filterCatchExceptions__';
const EXCEPTION_FILTERS = '__exceptionFilters__';
/**
 * The decorated parameters of a handler: an object with keys such as `3:0`, the decorator's kind and the parameter's
 * position.
 */
const ROUTE_ARGUMENTS = '__routeArguments__';
/** Nest's parameter kinds for `@Res()` and `@Next()`. */
const RESPONSE_OR_NEXT = ['1', '2'];
/**
 * Nest's parameter kinds for body, query, route parameters, files and raw body. A message's payload and GraphQL
 * arguments count as a body.
 */
const DATA = ['3', '4', '5', '8', '9', '12'];
const REQUEST_RESPONSE_OR_SESSION = ['0', '1', '7'];
const FILES = ['8', '9'];
const REQUEST = '0';
const PATH_PARAMETER = '5';
const HEADERS = '6';
const HOST = '10';
/** The suffix of the parameter kind of a decorator from `createParamDecorator()`. */
const CUSTOM = '__customRouteArgs__';

/** A method, by its prototype and its name. */
export interface Place {
  readonly homeObject: object;
  readonly name: string | symbol;
}

/**
 * Reads the metadata of the function that is on the prototype now, because a decorator may have replaced the declared
 * one.
 */
export function metadataAt({ homeObject, name }: Place, key: string): unknown {
  const method = ownValueOf(homeObject, name);
  return typeof method === 'function'
    ? unlessItThrows((): unknown => Reflect.getMetadata(key, method))
    : undefined;
}

export function isHttpHandler(place: Place): boolean {
  return metadataAt(place, HTTP_PATH) !== undefined;
}

/** Whether the method has `@Post()`, `@Put()`, `@Patch()` or `@Delete()`. */
export function changesData(place: Place): boolean {
  const { POST, PUT, PATCH, DELETE } = RequestMethod;
  return [POST, PUT, PATCH, DELETE].includes(metadataAt(place, HTTP_METHOD) as RequestMethod);
}

/** The HTTP method and path of each route of a handler in this controller, without global and module prefixes. */
export function routesOf(controller: object, place: Place): string[] {
  const listOf = (paths: unknown): string[] => [paths ?? []].flat() as string[];
  const verb = RequestMethod[metadataAt(place, HTTP_METHOD) as RequestMethod];
  return listOf(Reflect.getMetadata(HTTP_PATH, controller)).flatMap((prefix) =>
    listOf(metadataAt(place, HTTP_PATH)).map(
      (path) => `${verb} /${`${prefix}/${path}`.split('/').filter(Boolean).join('/')}`,
    ),
  );
}

export function versionOf(controller: object, place: Place): unknown {
  return metadataAt(place, VERSION) ?? Reflect.getMetadata(VERSION, controller);
}

/** The status that Nest sends when the route returns. */
export function successStatusOf(place: Place): number {
  const byMethod = metadataAt(place, HTTP_METHOD) === RequestMethod.POST ? HttpStatus.CREATED : HttpStatus.OK;
  return (metadataAt(place, HTTP_CODE) as number | undefined) ?? byMethod;
}

/** The header names that the method's `@Headers(name)` parameters read. */
export function headerParametersOf(place: Place): string[] {
  return parametersOf(place).flatMap(({ kind, data }) =>
    kind === HEADERS && typeof data === 'string' ? data : [],
  );
}

/** The positions of the method's `@HostParam()` parameters. */
export function hostParametersOf(place: Place): number[] {
  return parametersOf(place).flatMap(({ kind, index }) => (kind === HOST ? index : []));
}

/** The positions of the parameters that have the route's path: `values` of `@Param()`, and `requests` of `@Req()`. */
export function pathParametersOf(place: Place): Record<'values' | 'requests', number[]> {
  const ofKind = (wanted: string): number[] =>
    parametersOf(place).flatMap(({ kind, index }) => (kind === wanted ? index : []));
  return { values: ofKind(PATH_PARAMETER), requests: ofKind(REQUEST) };
}

/** Whether the method has `@Sse()`. */
export function sendsEvents(place: Place): boolean {
  return metadataAt(place, SERVER_SENT_EVENTS) !== undefined;
}

/** As {@link sendsEvents}, for the handler of an execution context. */
export function isEventSource(handler: object): boolean {
  return Reflect.hasMetadata(SERVER_SENT_EVENTS, handler);
}

/** Whether the handler sends the response itself: it has `@Res()` without `passthrough`, or `@Next()`. */
export function sendsOwnResponse({ homeObject, name }: Place): boolean {
  if (Reflect.getMetadata(PASSTHROUGH, homeObject.constructor, name) === true) return false;
  return parametersOf({ homeObject, name }).some(({ kind }) => RESPONSE_OR_NEXT.includes(kind));
}

/**
 * Describes the parameters of a handler that Nest fills with something other than the request's payload, such as
 * `@Req()` or `@Headers()`.
 */
export interface NestParameters {
  /** Positions of `@Headers()`, `@Req()`, `@Res()`, `@Ctx()`, `@Ip()`, `@Session()` and the like. */
  readonly besideData: readonly number[];
  /** Whether there is a decorator of the application, such as `@CurrentUser()`. */
  readonly hasCustomDecorator: boolean;
  readonly takesFiles: boolean;
  /** Whether there is a `@Req()`, `@Res()` or `@Session()`. */
  readonly reachesResponse: boolean;
}

/** @param count how many parameters the method declares. Any further ones were added by this library */
export function nestParametersOf(place: Place, count: number): NestParameters {
  const parameters = parametersOf(place).filter(({ index }) => index < count);
  const custom = parameters.filter(({ kind }) => kind.endsWith(CUSTOM));
  const besideData = parameters.filter((one) => !custom.includes(one) && !DATA.includes(one.kind));
  return {
    besideData: besideData.map(({ index }) => index),
    hasCustomDecorator: custom.length > 0,
    takesFiles: parameters.some(({ kind }) => FILES.includes(kind)),
    reachesResponse: parameters.some(({ kind }) => REQUEST_RESPONSE_OR_SESSION.includes(kind)),
  };
}

/**
 * How many arguments of its own a method gets. A generated handler may declare only `(...args)`, so the positions that
 * Nest fills count too.
 */
export function argumentCountOf(place: Place, declared: number): number {
  const own = parametersOf(place).filter(({ isHidden }) => !isHidden);
  return Math.max(declared, ...own.map(({ index }) => index + 1));
}

/** Marks the metadata of a parameter that this library has added. */
const HIDDEN = Symbol.for('nestjs-distributed-lock/hidden-parameter');

/** Applies a parameter decorator of Nest for an argument that the method never sees. */
export function addHiddenParameter(place: Place, index: number, decorator: ParameterDecorator): void {
  decorator(place.homeObject, place.name, index);
  for (const [key, parameter] of Object.entries(routeArgumentsOf(place)))
    if (key.endsWith(`:${index}`)) Object.defineProperty(parameter, HIDDEN, { value: true });
}

/** The header of a fencing token has a custom decorator. The request and the response have those of Nest. */
type HiddenRole = 'token' | 'exchange';

function hiddenParametersOf(place: Place, role: HiddenRole): RouteParameter[] {
  return parametersOf(place).filter(
    ({ kind, isHidden }) => isHidden && kind.endsWith(CUSTOM) === (role === 'token'),
  );
}

/** The positions of a method's hidden parameters, including those that it has inherited. */
export function hiddenPositionsOf(place: Place, role: HiddenRole): number[] {
  return hiddenParametersOf(place, role).map(({ index }) => index);
}

/** A base class keeps its own. */
export function removeHiddenParameters(place: Place, role: HiddenRole): void {
  const kept = { ...routeArgumentsOf(place) };
  for (const { kind, index } of hiddenParametersOf(place, role)) delete kept[`${kind}:${index}`];
  Reflect.defineMetadata(ROUTE_ARGUMENTS, kept, place.homeObject.constructor, place.name);
}

interface RouteParameter {
  readonly kind: string;
  readonly index: number;
  readonly data: unknown;
  readonly isHidden: boolean;
}

function parametersOf(place: Place): RouteParameter[] {
  return Object.entries(routeArgumentsOf(place)).map(([key, parameter]) => {
    const [kind = '', index] = key.split(':');
    return { kind, index: Number(index), data: parameter.data, isHidden: HIDDEN in parameter };
  });
}

function routeArgumentsOf({ homeObject, name }: Place): Record<string, { readonly data?: unknown }> {
  if (typeof homeObject === 'function') return {}; // A static method cannot be a handler.
  return (Reflect.getMetadata(ROUTE_ARGUMENTS, homeObject.constructor, name) ?? {}) as Record<string, object>;
}

/** Whether the method or its class has interceptors. Global interceptors do not count. */
export function hasInterceptors(place: Place): boolean {
  return (
    metadataAt(place, INTERCEPTORS) !== undefined ||
    Reflect.hasMetadata(INTERCEPTORS, place.homeObject.constructor)
  );
}

/** The filters of a class or a method. Nest tries the last one first. */
export function filtersOf(target: object): readonly unknown[] {
  return (Reflect.getMetadata(EXCEPTION_FILTERS, target) as unknown[] | undefined) ?? [];
}

/** Whether Nest would give this error to the filter. */
export function catches(filter: object, error: unknown): boolean {
  const types = caughtTypesOf(filter);
  return types.length === 0 || types.some((type) => error instanceof type);
}

export function caughtTypesOf(filter: object): readonly (new () => unknown)[] {
  return (Reflect.getMetadata(CAUGHT_TYPES, filter.constructor) ?? []) as (new () => unknown)[];
}

export function setFilters(target: object, filters: readonly unknown[]): void {
  Reflect.defineMetadata(EXCEPTION_FILTERS, filters, target);
}
