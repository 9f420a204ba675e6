// Defines `DistributedLockModule`, which an application imports once to register all providers of the library.

import { Inject, Module, type DynamicModule, type Provider } from '@nestjs/common';
import {
  APP_FILTER,
  ApplicationConfig,
  HttpAdapterHost,
  LazyModuleLoader,
  ModulesContainer,
} from '@nestjs/core';

import { LockConfigInvalidError } from '../core/index.js';
import { LockService } from '../locks/index.js';
import { Campaigns, ScheduledJobs } from '../jobs/nest/index.js';
import { jobsInScriptProvider } from './boot/jobs-in-script.js';
import { hasIdempotentClass } from './boot/idempotent-classes.js';
import { AutomaticGuard } from './boot/automatic-guard.js';
import { PERSISTENCE, RequiredPersistence } from './boot/persistence.js';
import { UnguardedEntities, StaleUpdates } from '../checks/index.js';
import { DecoratedProviders } from './boot/providers.js';
import {
  AUDIT,
  filterFor,
  FilterOrderModule,
  adaptCatchAllFilters,
  HttpExceptions,
  UnconvertedErrors,
  overriddenModules,
  IdempotentRoutes,
  IdempotentRoutesModule,
  LockOpenApiModule,
  callerSettings,
  hasCaller,
  idempotencyOf,
  LOCKS,
  CONFIGURED,
  ApplicationWarnings,
  expectApplication,
  deferWarningsUntilBoot,
} from '../nest/index.js';
import { explainMissingModule } from './injection/missing-module.js';
import { SERVICE_PROVIDERS, SERVICE_TOKENS } from './injection/service-providers.js';
import { LockLifecycle, SHUTDOWN_MODULES } from './lifecycle.js';
import {
  staticOptions,
  checkAsyncOptions,
  checkFactoryOptions,
  checkOptions,
  LOCK_OPTIONS,
  type AsyncLockOptions,
  type DistributedLockOptions,
  type DistributedLockOptionsFactory,
  type ModuleOptions,
  type StaticLockOptions,
} from './module-options.js';
import { openLocks } from './open-stores.js';

explainMissingModule();
deferWarningsUntilBoot();

/**
 * Gives an application its locks: `@Locked`, `LockService`, `LockContext` and `LockEvents` work in every module.
 *
 * Register it once, in the root module. Other modules need not import it. It opens the stores at boot, and closes them when the application
 * stops.
 *
 * @example
 * // in the imports of your root module
 * DistributedLockModule.forRoot({ store: process.env.LOCK_STORE });
 */
@Module({ imports: [FilterOrderModule, LockOpenApiModule] })
export class DistributedLockModule {
  /** @throws {LockConfigInvalidError} at boot, when the module is registered twice or nowhere */
  constructor(@Inject(ModulesContainer) modules: ModulesContainer) {
    requireOneRegistration(modules);
    adaptCatchAllFilters();
  }

  /** @throws {LockConfigInvalidError} at boot, when an option is invalid */
  static forRoot(options: DistributedLockOptions & StaticLockOptions): DynamicModule {
    // The options are not provided with `useValue`, because Nest 10 would then serialize them to tell dynamic modules
    // apart.
    return registration(
      [{ provide: LOCK_OPTIONS, inject: [ApplicationWarnings], useFactory: () => checkOptions(options) }],
      options,
    );
  }

  /**
   * As `forRoot`, for options that are known only at boot.
   *
   * @example
   * DistributedLockModule.forRootAsync({
   *   inject: [ConfigService],
   *   useFactory: (config: ConfigService) => ({ store: config.get<string>('LOCK_STORE') }),
   * });
   *
   * @throws {LockConfigInvalidError} unless there is exactly one of useFactory, useClass and useExisting
   */
  static forRootAsync(options: AsyncLockOptions): DynamicModule {
    checkAsyncOptions(options);
    return registration(asyncProviders(options), options, options.imports ?? []);
  }
}

function registration(
  options: readonly Provider[],
  given: StaticLockOptions,
  imports: DynamicModule['imports'] = [],
): DynamicModule {
  expectApplication();
  const { filter, convertErrors, httpExceptions, idempotentRoutes } = staticOptions(given);
  return {
    module: DistributedLockModule,
    global: true,
    imports: [
      ...SHUTDOWN_MODULES,
      ...imports,
      ...(idempotentRoutes ? [IdempotentRoutesModule.register(idempotentRoutes)] : []),
    ],
    providers: [
      ...options,
      {
        provide: LockService,
        inject: [LOCK_OPTIONS, ModulesContainer, LazyModuleLoader],
        useFactory: async (given: ModuleOptions, modules: ModulesContainer, loader: LazyModuleLoader) => {
          requireOneRegistration(modules);
          rejectModuleOverride(loader);
          const locks = await openLocks(
            given,
            () => Boolean(idempotentRoutes) || hasIdempotentClass(modules),
          );
          // Set it before any provider gets the service, because a constructor may start an election.
          locks.runtime.lifecycle.isScript = given.script ?? false;
          return locks;
        },
      },
      { provide: CONFIGURED, inject: [LockService, LOCK_OPTIONS], useFactory: configure },
      ...SERVICE_PROVIDERS,
      // A test's `useMocker()` would fill an optional dependency.
      ...(idempotentRoutes ? [] : [{ provide: IdempotentRoutes, useValue: null }]),
      AutomaticGuard,
      DecoratedProviders,
      { provide: AUDIT, useExisting: DecoratedProviders },
      { provide: PERSISTENCE, useClass: RequiredPersistence },
      UnguardedEntities,
      StaleUpdates,
      Campaigns,
      jobsInScriptProvider,
      ScheduledJobs,
      LockLifecycle,
      ...(convertErrors ? [] : [UnconvertedErrors]),
      ...(httpExceptions ? [HttpExceptions] : []),
      ...(filter
        ? [
            {
              provide: APP_FILTER,
              inject: [HttpAdapterHost, ModulesContainer, ApplicationConfig],
              useFactory: filterFor,
            },
          ]
        : []),
    ],
    exports: [...SERVICE_TOKENS, CONFIGURED, LockLifecycle, ScheduledJobs, DecoratedProviders],
  };
}

/**
 * Applies the module options `outerTransaction` and `idempotency.caller` even if a test has replaced the
 * `LockService`.
 */
function configure({ self: locks }: LockService, options: ModuleOptions): true {
  if (options.outerTransaction === 'ignore') locks.runtime.transactions.untracked.isIgnored = true;
  const app = idempotencyOf(locks);
  if (app && !hasCaller(app)) Object.assign(app, callerSettings(options.idempotency?.caller));
  return true;
}

function asyncProviders(options: AsyncLockOptions): Provider[] {
  const { useFactory, inject = [], useClass, useExisting } = options;
  if ([useFactory, useClass, useExisting].filter(Boolean).length !== 1) {
    throw new LockConfigInvalidError(
      'DistributedLockModule.forRootAsync() needs exactly one of useFactory, useClass and useExisting.',
    );
  }
  if (useFactory) {
    const make = useFactory as (
      ...dependencies: unknown[]
    ) => DistributedLockOptions | Promise<DistributedLockOptions>;
    const checked = async (_warnings: unknown, ...dependencies: unknown[]): Promise<ModuleOptions> =>
      checkFactoryOptions(await make(...dependencies), options);
    return [{ provide: LOCK_OPTIONS, inject: [ApplicationWarnings, ...inject], useFactory: checked }];
  }
  const fromFactory = {
    provide: LOCK_OPTIONS,
    inject: [useClass ?? useExisting ?? '', ApplicationWarnings],
    useFactory: async (factory: DistributedLockOptionsFactory) =>
      checkFactoryOptions(await factory.createLockOptions(), options),
  };
  return useClass ? [useClass, fromFactory] : [fromFactory];
}

function requireOneRegistration(modules: ModulesContainer): void {
  const registrations = [...modules.values()].filter((module) => module.providers.has(LOCKS));
  if (registrations.length === 1) return;
  throw new LockConfigInvalidError(
    registrations.length === 0
      ? 'DistributedLockModule is imported, and registered nowhere in this application. ' +
          'Write DistributedLockModule.forRoot({ store }) in the imports of the root module.'
      : `DistributedLockModule is registered ${registrations.length} times in this application. Keep one forRoot() in the ` +
          'root module: it is global, so other modules need nothing, or the bare class. Several stores go into one ' +
          'registration: forRoot({ store, stores: { name: … } }).',
  );
}

/**
 * Rejects `overrideModule(DistributedLockModule)`. It has no effect, because `imports` contains what `forRoot()`
 * returned, and not the class. So the test would use the production stores.
 */
function rejectModuleOverride(loader: LazyModuleLoader): void {
  if (!overriddenModules(loader).includes(DistributedLockModule)) return;
  throw new LockConfigInvalidError(
    'overrideModule(DistributedLockModule) replaces nothing, because imports hold what forRoot() has returned. Write ' +
      'overrideProvider(LockService).useValue(LockTesting.install()).',
  );
}
