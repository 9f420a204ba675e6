// Finds the decorated methods of an application at boot, and runs the boot checks on them. `DistributedLockModule`
// registers this provider.

import { Inject, Injectable, type OnApplicationBootstrap, type OnModuleInit } from '@nestjs/common';
import { ApplicationConfig, ExternalContextCreator, ModulesContainer } from '@nestjs/core';

import {
  type AuditedCall,
  type AuditedMethod,
  auditOf,
  bootMistakes,
  bootWarnings,
  callsGuardDataSource,
  type CheckedApplication,
  checkHomeObject,
  checkTransactional,
  dataSourcesOf,
  isConnected,
  LateClasses,
  type LockAudit,
  missingGuard,
  rejectNestedCalls,
  rememberDataSources,
  requireSamePermits,
  unguardedEntitiesIn,
} from '../../checks/index.js';
import { DEFAULT_STORE, mistakesOf, mistakeText, raise, rejectMistakes, warn } from '../../core/index.js';
import { knownClassesOf } from '../../idempotency/index.js';
import {
  Campaigns,
  oncePerTick,
  requireSchedules,
  unarmedJobs,
  watchFixedKeys,
} from '../../jobs/nest/index.js';
import { LockService } from '../../locks/index.js';
import {
  bindLocks,
  chainOf,
  changeScheduled,
  classPrototypeOf,
  CONFIGURED,
  type DecoratedMethod,
  decoratedMethodsOf,
  findScheduled,
  hasAttempt,
  httpExceptionClasses,
  idempotencyOf,
  type IdempotentMethod,
  IdempotentRoutes,
  isIdempotent,
  isLocked,
  isOwn,
  isSharedByAllCallers,
  isUnderTest,
  type LockedMethod,
  type NestProvider,
  prototypeOf,
  providersOf,
  registerObjectTypes,
  startRecovery,
  unlessItThrows,
  wrapFieldResolvers,
  wrapHandlers,
} from '../../nest/index.js';
import { AutomaticGuard } from './automatic-guard.js';
import { ormContextsOf } from './orm-contexts.js';
import { borrowTransactions } from './record-transactions.js';
import { assignStoredNames } from './stored-names.js';
import { transactionLibrariesOf } from './transaction-libraries.js';

type ClassLike = { readonly name: string; readonly prototype: unknown };
type Factory = (...dependencies: unknown[]) => unknown;

/** A lock that a `@Locked` method acquires. */
export interface KnownLock {
  readonly store: string;
  readonly template: string;
  /** E.g. `BillingService.settle`. */
  readonly method: string;
}

/**
 * Checks the decorated methods at boot. It also binds the `LockService` to the objects into which Nest injects nothing:
 * those from `useFactory` and `useValue`, overrides in tests, and classes with static methods.
 */
@Injectable()
export class DecoratedProviders implements OnModuleInit, OnApplicationBootstrap {
  readonly #checked = new Set<object>();
  #isInitialized = false;
  #lateClasses: LateClasses | undefined;

  private readonly locks: LockService;

  constructor(
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(LockService) locks: LockService,
    @Inject(ExternalContextCreator) contexts: ExternalContextCreator,
    @Inject(CONFIGURED) _configured: true,
    /** Undefined in an application context of Nest 10.0. */
    @Inject(ApplicationConfig) private readonly config: ApplicationConfig | undefined,
    @Inject(IdempotentRoutes) private readonly routes: IdempotentRoutes | null,
    @Inject(AutomaticGuard) private readonly automaticGuard: AutomaticGuard,
    @Inject(Campaigns) private readonly campaigns: Campaigns,
  ) {
    wrapHandlers(contexts);
    this.locks = locks.self;
    const idempotency = idempotencyOf(this.locks);
    if (idempotency) registerObjectTypes(idempotency, modules);
    const remembered = rememberDataSources(modules);
    knownClassesOf(this.locks.runtime).add({
      dataSources: () => (this.#isInitialized ? remembered() : dataSourcesOf(modules)),
      errors: httpExceptionClasses(),
    });
    for (const provider of providersOf(this.modules)) this.#watchFactory(provider);
    if (!changeScheduled(this.modules, oncePerTick))
      warn('PACKAGE_UNSUPPORTED', {
        name: '@nestjs/schedule',
        problem: 'is not known, so each process runs all @Cron() methods, one after the other',
        versions: '3 to 12',
      });
    this.#visitAll();
    routes?.protect(this.locks);
  }

  /** All providers exist by now. The module is global, so this runs before the hooks of the application. */
  onModuleInit(): Promise<void> | void {
    const borrowing = this.#borrowTransactions();
    return borrowing ? borrowing.then(() => this.#initialize()) : this.#initialize();
  }

  #borrowTransactions(): Promise<void> | undefined {
    this.automaticGuard.install();
    this.#visitAll();
    if (!this.#methods.some((method) => isIdempotent(method) && method.options.transactional))
      return undefined;
    return borrowTransactions(idempotencyOf(this.locks)?.service.store, this.locks, this.modules);
  }

  #checkTransactions(): void {
    for (const library of transactionLibrariesOf(this.modules))
      this.locks.runtime.transactions.ambient.add(library);
    for (const homeObject of this.#checked) checkTransactional(homeObject, this.locks);
  }

  #initialize(): void {
    this.#isInitialized = true;
    this.locks.runtime.transactions.untracked.sources.push(...ormContextsOf(this.modules));
    this.#checkTransactions();
    assignStoredNames(providersOf(this.modules));
    requireSamePermits(this.lockedMethods);
    requireSchedules(this.lockedMethods);
    watchFixedKeys(this.modules);
    rejectMistakes(bootMistakes(this.#application));
    for (const warning of bootWarnings(this.#application)) raise(warning);
    this.#lateClasses = new LateClasses(this.locks, this.#checked);
  }

  /** Runs the checks that need GraphQL schemas, registered jobs and migrated tables. */
  async onApplicationBootstrap(): Promise<void> {
    rejectMistakes(unarmedJobs(this.modules));
    wrapFieldResolvers(this.modules, this.#checked);
    await startRecovery(providersOf(this.modules), this.locks);
    const mayStop = this.#idempotentMethods.some((method) => this.#crashRuleOf(method) !== 'rerun');
    if (mayStop && !this.locks.runtime.lifecycle.isScript && !isUnderTest(this.modules))
      idempotencyOf(this.locks)?.service.watchStoppedCalls();
  }

  /**
   * The locks of all methods with `@Locked`, except methods whose key is computed by a function: such a key is not
   * known before a call.
   */
  get knownLocks(): KnownLock[] {
    return this.lockedMethods.flatMap(({ templates, options, label }) =>
      templates.map(({ text }) => ({ template: text, store: options.store ?? DEFAULT_STORE, method: label })),
    );
  }

  /** The business keys that have only this value in them, such as `payout:42` for `42`. Values are not escaped. */
  businessKeysWith(value: string): string[] {
    const keys = this.#idempotentMethods.flatMap(({ keyOf }) => {
      const { literals = [] } = keyOf?.parsedTemplate ?? {};
      return literals.length === 2 ? literals.join(value) : [];
    });
    return [...new Set(keys)];
  }

  get lockedMethods(): readonly LockedMethod[] {
    return this.#methods.filter(isLocked);
  }

  /** The locked methods of the application, with their protections. */
  get audit(): readonly AuditedMethod[] {
    this.automaticGuard.install();
    const unguarded = unguardedEntitiesIn(this.modules);
    return this.lockedMethods.map((method) => auditOf(method, this.locks, unguarded));
  }

  /** The idempotent methods and routes of the application. */
  get calls(): readonly AuditedCall[] {
    return this.#idempotentMethods.map((method) => ({
      method: method.label,
      onCrash: this.#crashRuleOf(method),
      isBoundToFirstUser: isSharedByAllCallers(method) && !hasAttempt(method),
    }));
  }

  get #idempotentMethods(): readonly IdempotentMethod[] {
    return [...this.#methods.filter(isIdempotent), ...(this.routes?.methods ?? [])];
  }

  /**
   * The warnings about entities without a guard, for the `audit` command. A running application gets them from
   * `UnguardedEntities`.
   */
  get applicationWarnings(): readonly string[] {
    return this.#missingGuards();
  }

  /**
   * What the boot would reject, and what it would warn of. The `audit` command reads this. It runs no lifecycle hooks,
   * so the checks of `onModuleInit()` are repeated here.
   */
  get mistakes(): LockAudit['mistakes'] {
    const hasSteps = this.#methods.filter(isIdempotent).some(hasAttempt);
    const steps = hasSteps ? idempotencyOf(this.locks)?.service.stepSetup : undefined;
    return {
      rejected: [
        ...bootMistakes(this.#application),
        ...this.#missingGuards(),
        ...(steps?.mistakes ?? []),
      ].map(mistakeText),
      advisory: [...bootWarnings(this.#application), ...(steps?.warnings ?? [])].map(mistakeText),
    };
  }

  async failedChecks(): Promise<readonly string[]> {
    const { modules, locks } = this;
    const hasSteps = this.#methods.filter(isIdempotent).some(hasAttempt);
    const cannotOpenJournal = hasSteps && idempotencyOf(locks)?.service.stepSetup.mistakes.length !== 0;
    const checks = [
      async () => {
        // A hook of the application may connect it before our check.
        if (dataSourcesOf(modules).some(({ dataSource }) => !isConnected(dataSource))) return;
        await this.#borrowTransactions();
        this.#checkTransactions();
      },
      () => assignStoredNames(providersOf(modules)),
      () => requireSamePermits(this.lockedMethods),
      () => requireSchedules(this.lockedMethods),
      () => findScheduled(modules).then(() => rejectMistakes(unarmedJobs(modules))),
      () => this.campaigns.check(),
      // The sweeps stay paused, because the boot never ends.
      () => cannotOpenJournal || startRecovery(providersOf(modules), locks),
    ];
    const mistakes: string[] = [];
    for (const check of checks) mistakes.push(...(await mistakesOf(check)));
    return [...mistakes, ...(await locks.fences.setupMistakes())];
  }

  get #methods(): readonly DecoratedMethod[] {
    return [...this.#checked].flatMap((homeObject) => decoratedMethodsOf(homeObject));
  }

  get #application(): CheckedApplication {
    const { modules, config, routes } = this;
    const crashRuleOf = (method: IdempotentMethod): AuditedCall['onCrash'] => this.#crashRuleOf(method);
    return {
      methods: this.#methods,
      idempotency: idempotencyOf(this.locks),
      modules,
      config,
      routes,
      crashRuleOf,
    };
  }

  #crashRuleOf(method: IdempotentMethod): AuditedCall['onCrash'] {
    const rule = idempotencyOf(this.locks)?.service.crashRuleOf(method.options, hasAttempt(method)) ?? 'stop';
    return typeof rule === 'function' ? 'function' : rule;
  }

  #missingGuards(): readonly string[] {
    this.automaticGuard.install();
    const unguarded = unguardedEntitiesIn(this.modules);
    return unguarded.length === 0 || callsGuardDataSource(this.modules) ? [] : [missingGuard(unguarded)];
  }

  #visitAll(): void {
    for (const provider of providersOf(this.modules)) {
      const { metatype, inject, instance } = provider;
      if (typeof metatype === 'function' && !inject) this.#visitClass(metatype);
      else this.#visitObject(instance);
    }
  }

  /**
   * Wraps a provider's factory, so that each object it returns gets the boot checks. The factory may also be called
   * after the boot, e.g. once for each request.
   */
  #watchFactory(provider: NestProvider): void {
    if (!provider.inject || typeof provider.metatype !== 'function') return;
    const factory = provider.metatype as unknown as Factory;
    const watched = (...dependencies: unknown[]): unknown => {
      const made = factory(...dependencies);
      if (!unlessItThrows(() => made instanceof Promise)) return this.#visitObject(made);
      return (made as Promise<unknown>).then((object: unknown) => this.#visitObject(object));
    };
    Object.defineProperty(watched, 'name', { value: unlessItThrows(() => factory.name) });
    provider.metatype = watched;
  }

  #visitClass(type: ClassLike): void {
    const prototype = classPrototypeOf(type);
    rejectNestedCalls(type);
    if (isOwn(prototype)) rejectNestedCalls(prototype);
    for (const homeObject of chainOf(type)) {
      this.#check(homeObject);
      if (decoratedMethodsOf(homeObject).length > 0) bindLocks(homeObject, this.locks, type.name);
    }
    for (const homeObject of chainOf(prototype)) this.#check(homeObject);
  }

  #visitObject<T>(object: T): T {
    if (typeof object === 'function') this.#visitClass(object);
    if (typeof object !== 'object' || object === null) return object;
    const type: unknown = unlessItThrows(() => object.constructor);
    if (typeof type === 'function') this.#visitClass(type);
    const [method] = chainOf(prototypeOf(object)).flatMap((homeObject) => decoratedMethodsOf(homeObject));
    if (method) bindLocks(object, this.locks, method.label);
    return object;
  }

  #check(homeObject: object): void {
    if (this.#checked.has(homeObject)) return;
    this.#checked.add(homeObject);
    checkHomeObject(homeObject, this.locks);
    if (this.#isInitialized) checkTransactional(homeObject, this.locks);
    this.#lateClasses?.check(homeObject);
  }
}
