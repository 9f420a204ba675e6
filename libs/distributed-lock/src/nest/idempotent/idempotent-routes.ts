// Implements the module option `idempotentRoutes`: finds the write routes of an application, and connects them to Nest's
// router and to Swagger. write-route.ts handles their requests. See docs/adr/0049-idempotent-routes.md.

import { Module, type DynamicModule } from '@nestjs/common';
import { InitializeOnPreviewAllowlist, ModulesContainer } from '@nestjs/core';

import {
  type InMilliseconds,
  LockConfigInvalidError,
  readOptions,
  type OptionRules,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import { changesData } from '../framework/nest-common.js';
import { wrapRoutes, wrapScans } from '../framework/route-patches.js';
import { idempotencyOf } from '../methods/app-services.js';
import { methodsOf, type MethodPlace } from '../methods/method-source.js';
import { decoratedMethodsOf } from '../methods/wrap-method.js';
import {
  isIdempotent,
  type IdempotentMethod,
  type IdempotentOptions,
} from '../requests/idempotent-method.js';
import { whileDescribed } from './openapi.js';
import { checkKeyHeader } from './replay-headers.js';
import { isSkipped } from './skip-idempotency.js';
import { WriteRoute } from './write-route.js';

/** Options of `forRoot({ idempotentRoutes })`. Durations and limits come from `idempotency.defaults`. */
export interface IdempotentRoutesOptions {
  /** The header in which clients send the key. Default `Idempotency-Key`. */
  readonly header?: string;
  /**
   * With `'run'`, a request runs unprotected if the record store is unavailable before its start. Retries and duplicates
   * then run again. Default `'throw'`.
   *
   * A `@Locked` route still fails if its lock store is unavailable, and the boot still needs the store.
   */
  readonly onUnavailable?: 'throw' | 'run';
}

const RULES: OptionRules<IdempotentRoutesOptions> = { header: 'any', onUnavailable: ['throw', 'run'] };

/** The write routes of one application, except those that are exempt or have an `@Idempotent`. */
export class IdempotentRoutes {
  /** By the controller's prototype, and the method's name. */
  private readonly routes = new Map<unknown, ReadonlyMap<string | symbol, WriteRoute>>();

  constructor(
    private readonly modules: ModulesContainer,
    options: InMilliseconds<IdempotentOptions>,
  ) {
    for (const controller of [...modules.values()].flatMap(({ controllers }) => [...controllers.values()])) {
      const prototype = controller.metatype?.prototype as object;
      const places = methodsOf(prototype).filter(
        (place) => changesData(place) && !isSkipped(prototype, place.name) && !hasIdempotent(place),
      );
      const routes = new Map(places.map((place) => [place.name, new WriteRoute(prototype, place, options)]));
      this.routes.set(prototype, routes);
      wrapScans(controller, (name, read) => {
        const method = routes.get(name)?.method;
        return method ? whileDescribed(method, prototype, read) : read();
      });
    }
  }

  /** The routes whose responses can be stored. */
  get methods(): readonly IdempotentMethod[] {
    return [...this.routes.values()].flatMap((routes) =>
      [...routes.values()].flatMap(({ method }) => method ?? []),
    );
  }

  get mistakes(): readonly string[] {
    return [...this.routes.values()].flatMap((routes) =>
      [...routes.values()].flatMap(({ mistake }) => (mistake ? `idempotentRoutes: ${mistake}` : [])),
    );
  }

  /**
   * Call it before Nest registers the routes.
   *
   * @throws {LockConfigInvalidError} the application has no store for records
   */
  protect(locks: LockService): void {
    const app = idempotencyOf(locks);
    if (!app)
      throw new LockConfigInvalidError(
        'idempotentRoutes needs a store for the responses. Write the URL of Redis or of a database in ' +
          'forRoot({ idempotency: { store } }).',
      );
    wrapRoutes(this.modules, (controller, name, handler) =>
      this.routes.get(Object.getPrototypeOf(controller))?.get(name)?.around(controller, handler, locks, app),
    );
  }
}

function hasIdempotent({ homeObject, name }: MethodPlace): boolean {
  return decoratedMethodsOf(homeObject, name).some(isIdempotent);
}

/** It is a module of its own, so that Nest's preview mode can describe the routes without opening a store. */
@Module({})
export class IdempotentRoutesModule {
  /** @throws {LockConfigInvalidError} an option is invalid */
  static register(given: true | IdempotentRoutesOptions): DynamicModule {
    if (given !== true && (typeof given !== 'object' || Array.isArray(given)))
      throw new LockConfigInvalidError(
        'idempotentRoutes must be true, false or an object of options. To exempt a route, write @SkipIdempotency() on it.',
      );
    const { header, onUnavailable } = readOptions<IdempotentRoutesOptions>(
      'idempotentRoutes',
      given === true ? {} : given,
      RULES,
    );
    checkKeyHeader('idempotentRoutes', header);
    const useFactory = (modules: ModulesContainer): IdempotentRoutes =>
      new IdempotentRoutes(modules, { header, onUnavailable, required: false });
    return {
      module: IdempotentRoutesModule,
      providers: [{ provide: IdempotentRoutes, inject: [ModulesContainer], useFactory }],
      exports: [IdempotentRoutes],
    };
  }
}

InitializeOnPreviewAllowlist.add(IdempotentRoutesModule);
