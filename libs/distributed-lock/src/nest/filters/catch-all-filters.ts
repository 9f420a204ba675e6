// Passes our errors, except server faults, to the application's catch-all filters as an `HttpException`, because such a
// filter usually responds with 500 to anything else. The module installs this at boot.
//
// The error is converted after Nest has chosen the filter. So the choice, the interceptors and the idempotency record
// see the original. With `httpExceptions: true`, all our errors are converted, and before Nest chooses the filter.
// Interceptors then get them converted too, except server faults.

import {
  HttpException,
  Inject,
  type ArgumentsHost,
  type HttpServer,
  type NestInterceptor,
  type OnModuleInit,
} from '@nestjs/common';
import { BaseExceptionFilter, HttpAdapterHost, ModulesContainer } from '@nestjs/core';
import { catchError } from 'rxjs/operators';

import { isLockError, type LockError } from '../../core/index.js';
import { logFault } from '../errors/error-log.js';
import { isServerFault, LockHttpException, toHttpException } from '../errors/lock-problem.js';
import { keepingChanges, redacted, unredacted } from '../errors/redacted-error.js';
import {
  beforeHttpFilters,
  wrapBaseFilter,
  wrapHttpFilters,
  wrapInterceptors,
} from '../framework/nest-patches.js';
import { transportOf } from '../transports/select-transport.js';

/**
 * Marks the HTTP adapter of an application with `convertErrors: false`, whose catch-all filters get our errors without
 * conversion to `HttpException`. Two copies of this package share the symbol.
 */
const KEEPS_ERRORS = Symbol.for('nestjs-distributed-lock/keeps-errors');

/**
 * Implements `convertErrors: false`. The patches that convert errors apply to all applications in the process, so this
 * marks one application's HTTP adapter as exempt.
 */
export class UnconvertedErrors implements OnModuleInit {
  constructor(@Inject(HttpAdapterHost) private readonly adapterHost: HttpAdapterHost) {}

  /**
   * Marks the HTTP adapter in this hook, because a testing module has no adapter yet when the constructor runs. An
   * application without HTTP never has one.
   */
  onModuleInit(): void {
    Reflect.defineProperty(Object(this.adapterHost.httpAdapter) as object, KEEPS_ERRORS, { value: true });
  }
}

/** Marks the modules and HTTP adapter of an application with `httpExceptions: true`, and the exceptions for its filters. */
const FOR_APPLICATION = Symbol.for('nestjs-distributed-lock/http-exceptions');

/** Implements `httpExceptions: true`, for one application, as {@link UnconvertedErrors} does for its option. */
export class HttpExceptions implements OnModuleInit {
  constructor(
    @Inject(HttpAdapterHost) private readonly adapterHost: HttpAdapterHost,
    @Inject(ModulesContainer) modules: ModulesContainer,
  ) {
    // Nest collects the interceptors of its routes before any hook runs.
    hide(modules, FOR_APPLICATION, true);
    wrapInterceptors(withConvertedErrors);
  }

  onModuleInit(): void {
    hide(Object(this.adapterHost.httpAdapter) as object, FOR_APPLICATION, true);
    beforeHttpFilters(forApplication);
  }
}

function forApplication(error: unknown, host: ArgumentsHost, adapter: object | undefined): unknown {
  if (!isForApplication(adapter) || !isLockError(error) || isForApplication(error)) return error;
  logFault(unredacted(error));
  const exception = asHttpException(error, host);
  hide(exception, FOR_APPLICATION, true);
  return exception;
}

/** Each interceptor is wrapped, because an inner one, such as `LockInterceptor`, can throw our errors too. */
function withConvertedErrors(interceptor: NestInterceptor, modules: ModulesContainer): NestInterceptor {
  if (!isForApplication(modules)) return interceptor;
  const intercept: NestInterceptor['intercept'] = (context, next) => {
    if (context.getType() !== 'http') return interceptor.intercept(context, next);
    return interceptor.intercept(context, {
      handle: () => next.handle().pipe(catchError(throwForInterceptor)),
    });
  };
  return Object.create(interceptor, {
    intercept: { value: intercept, writable: true, configurable: true },
  }) as NestInterceptor;
}

/**
 * It logs nothing and sets no header, because the interceptor may recover. A server fault stays a plain error, because
 * an interceptor that reports errors may ignore every `HttpException`.
 */
function throwForInterceptor(error: unknown): never {
  if (!isLockError(error)) throw error;
  const original = unredacted(error);
  if (isServerFault(original)) throw original;
  // A lock that the interceptor holds corrects the outcome. The response is made from the original.
  throw Object.defineProperty(keepingChanges(asHttpException(original), original), 'outcome', {
    get: () => original.outcome,
    set: (outcome: unknown) => Object.assign(original, { outcome }),
  });
}

/** True for an exception that `httpExceptions: true` has converted and logged. */
export function isForApplication(value: unknown): boolean {
  return FOR_APPLICATION in Object(value);
}

/** Patches Nest's exception handling. It is safe to call twice. */
export function adaptCatchAllFilters(): void {
  wrapHttpFilters((error, host, caughtTypes, adapter) => {
    const given = errorForFilter(error, host, caughtTypes, adapter);
    if (given !== error) logFault(unredacted(error as LockError));
    return given;
  });
  // Makes a filter that delegates to `BaseExceptionFilter` still send our problem document.
  wrapBaseFilter((filter, error, host, catchInBase) => {
    if (!(error instanceof HttpException) || !isLockError(error)) return catchInBase(error);
    const isCustomized = filter.handleUnknownError !== BaseExceptionFilter.prototype.handleUnknownError;
    const adapter = adapterOf(filter);
    if (isCustomized || !adapter) return catchInBase(isForApplication(error) ? error : redacted(error));
    transportOf(host)?.sendError(unredacted(error), host, adapter as never);
  });
}

function adapterOf(filter: BaseExceptionFilter): HttpServer | undefined {
  const adapterHost = Reflect.get(filter, 'httpAdapterHost') as
    { readonly httpAdapter?: HttpServer } | undefined;
  return (Reflect.get(filter, 'applicationRef') as HttpServer | undefined) ?? adapterHost?.httpAdapter;
}

/**
 * Returns the error to pass to a filter with `@Catch(...caughtTypes)`. For a catch-all filter, our errors other than
 * server faults are converted to an `HttpException`. This function then also sets the `Retry-After` header, because the
 * filter would not.
 */
export function errorForFilter(
  error: unknown,
  host: ArgumentsHost,
  caughtTypes: readonly unknown[],
  adapter: object | undefined,
): unknown {
  if ((adapter && KEEPS_ERRORS in adapter) || isForApplication(error)) return error;
  const catchesAll = caughtTypes.length === 0 || caughtTypes.includes(Error);
  if (!catchesAll || !isLockError(error) || isServerFault(error) || host.getType() !== 'http') return error;
  return asHttpException(error, host);
}

/** @param host if given, its response gets the `Retry-After` header */
function asHttpException(error: LockError, host?: ArgumentsHost): HttpException {
  const { problem, headers } = toHttpException(error) as LockHttpException;
  const response = host?.switchToHttp().getResponse<HttpResponse | undefined>();
  const retryAfter = headers['Retry-After'];
  if (retryAfter && !response?.headersSent && !response?.sent) response?.header?.('Retry-After', retryAfter);
  // Filters written for Nest's exceptions read `statusCode` and `message`.
  const body = { ...problem, statusCode: problem.status, message: problem.detail };
  // Bypasses the constructor of `LockHttpException`, which would put the cause, with its lock key, into the exception's
  // JSON.
  const exception: HttpException = Reflect.construct(
    HttpException,
    [body, problem.status],
    LockHttpException,
  );
  hide(exception, 'problem', problem);
  hide(exception, 'headers', headers);
  return withMembersOf(redacted(error), exception);
}

/** The part of an Express or Fastify response that is used here. */
interface HttpResponse {
  readonly headersSent?: boolean;
  readonly sent?: boolean;
  header?(name: string, value: string): unknown;
}

/**
 * Copies the error's members to the exception, so that filters that check for our classes keep working. The members are
 * not enumerable, so the JSON of the exception names no key or host.
 */
function withMembersOf(error: LockError, exception: HttpException): HttpException {
  const { name, stack, code, outcome } = error;
  const own = new Set<PropertyKey>(['message', 'name', 'stack', 'code', 'outcome']);
  for (let link: unknown = error; Object.getPrototypeOf(link) !== null; link = Object.getPrototypeOf(link)) {
    for (const key of Reflect.ownKeys(link as object))
      if (!own.has(key)) hide(exception, key, Reflect.get(error, key));
  }
  return Object.assign(exception, { name, stack, code, outcome });
}

function hide(target: object, key: PropertyKey, value: unknown): void {
  Object.defineProperty(target, key, { value, enumerable: false, writable: true, configurable: true });
}
