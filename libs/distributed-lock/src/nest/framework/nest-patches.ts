// Wraps methods of Nest's container, injector and exception handling where Nest has no hook, each once per process.
// Versions 10 to 12 have all of them. The callers, injection/ and catch-all-filters.ts, decide what the wrappers do.

import type { ArgumentsHost, HttpServer, InjectionToken, NestInterceptor, Provider } from '@nestjs/common';
import { BaseExceptionFilter, NestContainer, type ModulesContainer } from '@nestjs/core';
import { ExceptionsHandler } from '@nestjs/core/exceptions/exceptions-handler.js';
import { Injector } from '@nestjs/core/injector/injector.js';
import { InstanceWrapper } from '@nestjs/core/injector/instance-wrapper.js';
import { InterceptorsContextCreator } from '@nestjs/core/interceptors/interceptors-context-creator.js';

/** Marks a wrapped method. Two copies of this package share it. */
const PATCHED = Symbol.for('nestjs-distributed-lock/patched');

export function patch<T extends object, Name extends keyof T>(
  prototype: T,
  name: Name,
  wrap: (method: T[Name]) => T[Name],
): void {
  const method = prototype[name];
  if (typeof method !== 'function' || PATCHED in method) return;
  prototype[name] = Object.assign(wrap(method) as T[Name] & object, { [PATCHED]: true });
}

interface GlobalProviders {
  readonly providers: readonly Provider[];
  readonly exports: readonly InjectionToken[];
}

/** Lets `choose` add global providers to an application, after Nest has scanned its modules and before it applies overrides. */
export function addGlobalProviders(choose: (modules: ModulesContainer) => GlobalProviders | undefined): void {
  patch(
    NestContainer.prototype,
    'bindGlobalScope',
    (bind) =>
      function (this: NestContainer): void {
        const core = this.getInternalCoreModuleRef();
        const chosen = choose(this.getModules());
        for (const provider of chosen?.providers ?? []) core?.addProvider(provider);
        for (const token of chosen?.exports ?? []) core?.exports.add(token);
        bind.call(this);
      },
  );
}

/**
 * When one of `tokens` cannot be injected, `explain` may return an error to replace Nest's, or a value to inject instead.
 * Optional and mocked dependencies still work.
 */
export function explainUnknownDependencies(
  tokens: readonly unknown[],
  explain: (
    dependent: string,
    modules: ModulesContainer,
    token: unknown,
  ) => Error | { readonly standIn: object } | undefined,
): void {
  patch(
    Injector.prototype,
    'lookupComponentInParentModules',
    (lookUp) =>
      function (this: Injector, ...args) {
        const [{ name: token }, module, wrapper] = args;
        const found = lookUp.apply(this, args);
        if (!tokens.includes(token)) return found;
        return found.catch((error: unknown) => {
          const container = Reflect.get(module, 'container') as NestContainer;
          const dependent = typeof wrapper.name === 'string' ? wrapper.name : module.metatype.name;
          const explained = explain(dependent, container.getModules(), token);
          if (!explained || !('standIn' in explained)) throw explained ?? error;
          const instance = mockOf(this, token) || explained.standIn;
          return new InstanceWrapper({ name: token, token, instance, isResolved: true, host: module });
        });
      },
  );
}

/** What the function of `useMocker()` returns for `token`. */
function mockOf(injector: Injector, token: unknown): unknown {
  const { mocker } = injector as { mocker?: (token: unknown) => unknown };
  try {
    return mocker?.(token);
  } catch {
    // A mocker may accept only classes, as `createMock` does. The test has not asked for a mock of our symbol.
    return undefined;
  }
}

/** `convert` decides what an HTTP exception filter receives, after Nest has chosen that filter. */
export function wrapHttpFilters(
  convert: (
    error: unknown,
    host: ArgumentsHost,
    caughtTypes: readonly unknown[],
    adapter: HttpServer | undefined,
  ) => unknown,
): void {
  patch(
    ExceptionsHandler.prototype,
    'setCustomFilters',
    (set) =>
      function (this: ExceptionsHandler, filters): void {
        const adapter = Reflect.get(this, 'applicationRef') as HttpServer | undefined;
        const wrapped = filters.map((filter) => ({
          ...filter,
          func: (error: unknown, host: ArgumentsHost): unknown =>
            filter.func(convert(error, host, filter.exceptionMetatypes, adapter), host),
        }));
        set.call(this, wrapped);
      },
  );
}

/** `convert` may replace an error before Nest chooses an HTTP exception filter for it. */
export function beforeHttpFilters(
  convert: (error: unknown, host: ArgumentsHost, adapter: HttpServer | undefined) => unknown,
): void {
  patch(
    ExceptionsHandler.prototype,
    'next',
    (next) =>
      function (this: ExceptionsHandler, error, host): void {
        const adapter = Reflect.get(this, 'applicationRef') as HttpServer | undefined;
        return next.call(this, convert(error, host, adapter) as Error, host);
      },
  );
}

/** `wrap` may replace each interceptor of a handler. `modules` are those of the handler's application. */
export function wrapInterceptors(
  wrap: (interceptor: NestInterceptor, modules: ModulesContainer) => NestInterceptor,
): void {
  patch(
    InterceptorsContextCreator.prototype,
    'create',
    (create) =>
      function (this: InterceptorsContextCreator, ...args) {
        const modules = (Reflect.get(this, 'container') as NestContainer).getModules();
        return create.apply(this, args).map((interceptor) => wrap(interceptor, modules));
      },
  );
}

/** `around` replaces `BaseExceptionFilter.catch()`, which a filter of the application calls to leave the response to Nest. */
export function wrapBaseFilter(
  around: (
    filter: BaseExceptionFilter,
    error: unknown,
    host: ArgumentsHost,
    catchInBase: (error: unknown) => void,
  ) => void,
): void {
  patch(
    BaseExceptionFilter.prototype,
    'catch',
    (catchInBase) =>
      function (this: BaseExceptionFilter, error: unknown, host): void {
        return around(this, error, host, (given) => catchInBase.call(this, given, host));
      },
  );
}
