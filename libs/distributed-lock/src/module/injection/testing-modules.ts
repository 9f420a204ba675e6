// Supplies the services of `LockTesting.install()` to testing modules that do not register `DistributedLockModule`.
// `LockTesting` calls it.

import type { Provider } from '@nestjs/common';
import { ApplicationConfig, ExternalContextCreator, HttpAdapterHost, ModulesContainer } from '@nestjs/core';

import { LockService } from '../../locks/index.js';
import {
  filterFor,
  adaptCatchAllFilters,
  isHttpHandler,
  isUnderTest,
  providersOf,
  addGlobalProviders,
  classPrototypeOf,
  CONFIGURED,
  LOCKS,
  standaloneLocks,
  chainOf,
  decoratedMethodsOf,
  addExchangeParameters,
  isIdempotent,
  provideRequestContext,
  wrapHandlers,
} from '../../nest/index.js';
import { SERVICE_PROVIDERS, SERVICE_TOKENS } from './service-providers.js';

/** It affects only modules of `Test.createTestingModule()`, and only while `LockTesting` is installed. It is safe to call twice. */
export function serveTestingModules(): void {
  addGlobalProviders((modules) => {
    const locks = standaloneLocks();
    const isRegistered = modules.values().some(({ providers }) => providers.has(LOCKS));
    if (!locks || isRegistered || !isUnderTest(modules)) return undefined;
    return {
      providers: [
        { provide: LockService, useValue: locks },
        { provide: CONFIGURED, useValue: true },
        ...SERVICE_PROVIDERS,
        handlerSupport(modules),
      ],
      exports: [...SERVICE_TOKENS, CONFIGURED],
    };
  });
}

/**
 * Makes real requests behave as in production. The boot checks are left out: they depend on module options that the test does not have.
 */
function handlerSupport(modules: ModulesContainer): Provider {
  return {
    provide: Symbol('nestjs-distributed-lock/handler-support'),
    inject: [ExternalContextCreator, HttpAdapterHost, ApplicationConfig],
    useFactory: (
      contexts: ExternalContextCreator,
      adapterHost: HttpAdapterHost,
      config: ApplicationConfig,
    ) => {
      const homeObjects = providersOf(modules).flatMap(({ metatype }) => chainOf(classPrototypeOf(metatype)));
      const methods = homeObjects.flatMap((homeObject) => decoratedMethodsOf(homeObject));
      if (methods.length === 0) return null;
      wrapHandlers(contexts);
      adaptCatchAllFilters();
      for (const homeObject of homeObjects) provideRequestContext(homeObject);
      for (const method of methods.filter(isIdempotent).filter(isHttpHandler)) addExchangeParameters(method);
      config.addGlobalFilter(filterFor(adapterHost, modules, config));
      return null;
    },
  };
}
