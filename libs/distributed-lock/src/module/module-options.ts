// Defines and validates the options of `DistributedLockModule.forRoot()` and `forRootAsync()`. module.ts calls it.

import type { InjectionToken, ModuleMetadata, OptionalFactoryDependency, Type } from '@nestjs/common';

import type { StoreUrl } from '../addresses/index.js';
import {
  type InMilliseconds,
  type Duration,
  convertOptions,
  LOCK_DEFAULT_RULES,
  readOptions,
  type OptionRules,
  LockConfigInvalidError,
  NumberRule,
  SHUTDOWN_GRACE_RULE,
  valueRule,
  type Clock,
  type LockDefaults,
  type LockStore,
} from '../core/index.js';
import type { LockServiceOptions } from '../locks/index.js';
import { IDEMPOTENCY_DEFAULT_RULES, PURGE_PERIOD_RULE } from '../idempotency/index.js';
import type { IdempotentRoutesOptions, IdempotencyModuleOptions } from '../nest/index.js';

/** Options of `forRoot()`. */
export interface DistributedLockOptions {
  /**
   * The lock store: a URL such as `redis://localhost:6379`, an object `{ url, ...options }`, or a store such as
   * `redisStore({ client })`.
   *
   * Redis, SQL databases and MongoDB also store idempotency records. The boot fails without a store. For a single
   * process, write `'memory:'`.
   */
  readonly store?: StoreSource | undefined;
  /**
   * More lock stores by name, such as `{ jobs: 'redis://jobs:6379' }`. Select one with
   * `@Locked(key, { store: 'jobs' })`.
   */
  readonly stores?: Readonly<Record<string, StoreSource>>;
  /**
   * The name under which this process appears as a lock holder. Default: the end of its host name, and its
   * process id.
   */
  readonly name?: string;
  /**
   * A prefix for every lock key and record. Programs that write the same data, such as an API and its worker, need the
   * same namespace, or their locks do not exclude each other. Each environment needs its own.
   */
  readonly namespace?: string;
  /**
   * `'ignore'` lets this program fence a table that a running program fences with another namespace or key. Set it only
   * if each row belongs to one namespace, as with a namespace per tenant. Default: the boot fails.
   */
  readonly otherNamespaces?: 'ignore' | undefined;
  /**
   * `'ignore'` turns off `TRANSACTION_UNTRACKED` for all locked and idempotent calls, for example in tests that run in
   * one transaction. That check reports a call inside a transaction whose COMMIT this library cannot see, so that a
   * lock would be released too early. Outside tests, set `outerTransaction` on a single `@Locked` or `@Idempotent`
   * instead. Default: the call fails if that transaction is provably open, and warns otherwise.
   */
  readonly outerTransaction?: 'ignore' | undefined;
  /**
   * Returns the current tenant, which becomes part of every key.
   *
   * If it returns undefined, the call fails with `LOCK_KEY_INVALID`. For a method that has no tenant, set
   * `tenant: null` in its decorator.
   */
  readonly tenant?: () => string | undefined;
  /**
   * The default `{ ttlMs, waitMs, outageWaitMs, maxHoldMs }` of all locks.
   *
   * An option of a single call overrides its default.
   */
  readonly defaults?: LockDefaults;
  /**
   * Where and how `@Idempotent` stores results, such as `{ store: process.env.DATABASE_URL }`. See
   * `forRoot({ idempotency })`.
   */
  readonly idempotency?: IdempotencyModuleOptions;
  /**
   * With `false`, this process takes no part in leader election, so it runs no `@Leading` method. It also leaves the
   * unfinished calls of `@Idempotent({ recover: true })` to other replicas. It still runs scheduled jobs. Default true.
   */
  readonly campaign?: boolean;
  /**
   * Set it in a migration or another script that boots your application. The process then runs no locked scheduled jobs
   * and no `@Leading` methods, and recovers no unfinished calls, whatever `campaign` says. Default false.
   */
  readonly script?: boolean;
  /**
   * How long the boot waits for unavailable stores, and then again for unavailable fenced databases.
   *
   * After that, the boot fails. A wrong password or certificate, or a missing table, fails at once. Default 30 000.
   */
  readonly bootWaitMs?: Duration;
  /**
   * How long running work may continue at shutdown. Work that takes longer loses its locks, as in a crash, so set this
   * to twice your slowest work. Default 10 000.
   */
  readonly shutdownGraceMs?: Duration;
  /**
   * A shutdown also finishes accepted work, such as event listeners. With `false`, it rejects all new calls. Default true.
   *
   * The HTTP server stops listening when the grace period begins, and new calls are admitted. So locked work cannot
   * call its own server, an endless loop must stop at `shutdownSignal`, and a call that starts late can be cut off.
   * A call with `waitMs: Infinity` outside any request, queue job or lock counts as a standby, and is still rejected.
   * Messages are served or go to another replica, and the stores stay open for a queue job.
   * See docs/production/deploying.md.
   */
  readonly finishOnShutdown?: boolean;
  /** Replaces clocks and timers in tests, for example with a `ManualClock` from `nestjs-distributed-lock/testing`. */
  readonly clock?: Clock;
}

/**
 * Where locks are stored:
 *
 * - an address: `redis://localhost:6379`, `postgres://user@localhost/billing`, `memory:`, and others; see `STORE_ADDRESSES`
 * - a URL with options: `{ url, tls: { ca } }`
 * - a store: `redisStore({ client })`
 * - a function that creates one
 */
export type StoreSource = string | StoreUrl | LockStore | (() => LockStore);

/** The options that cannot come from a factory. */
export interface StaticLockOptions {
  /**
   * Whether the module registers a global exception filter that sends the responses for this library's errors.
   *
   * With `false`, your own filter must send them, and can get their status and body from `toHttpException(error)`.
   * Default true.
   */
  readonly filter?: boolean;
  /**
   * Whether your catch-all exception filters get this library's 4xx errors and busy locks as an `HttpException`, so
   * that they do not report them as server faults.
   *
   * With `false`, they get the library's own error classes. Default true.
   */
  readonly convertErrors?: boolean;
  /**
   * Whether your own exception filters send the HTTP responses for all errors of this library. They get an
   * `HttpException` with our status and `code`, and `Retry-After` is already set. In `forRootAsync()`, it goes beside
   * `useFactory`. Default false.
   *
   * Your interceptors get the 4xx errors in the same form, and server faults as plain errors.
   *
   * An error tracker that ignores every `HttpException` then misses an outage of the store, which is still logged. If
   * none of your filters catches the exception, the response is the same as without this option. It overrides
   * `convertErrors`.
   */
  readonly httpExceptions?: boolean;
  /**
   * Makes each POST, PUT, PATCH and DELETE route idempotent for requests that have an `Idempotency-Key` header. Exempt a
   * route or a controller with `@SkipIdempotency()`. In `forRootAsync()`, it goes beside `useFactory`. Default false.
   *
   * The boot fails without `idempotency.caller`, and for a covered handler that responds through `@Res()`. Anonymous callers
   * and uploads that the library cannot read are protected only if their key has a random UUID, and `@Sse()` never is. A
   * route with an `@Idempotent` takes no options from here. `@All()` routes and GraphQL mutations are not covered.
   */
  readonly idempotentRoutes?: boolean | IdempotentRoutesOptions;
}

/**
 * A provider that creates the options.
 *
 * @example
 * class LockOptionsOfBilling implements DistributedLockOptionsFactory {
 *   createLockOptions = () => ({ store: process.env.LOCK_STORE });
 * }
 * DistributedLockModule.forRootAsync({ useClass: LockOptionsOfBilling });
 */
export interface DistributedLockOptionsFactory {
  createLockOptions(): DistributedLockOptions | Promise<DistributedLockOptions>;
}

/**
 * Options of `forRootAsync()`: one of `useFactory`, `useClass` and `useExisting`.
 *
 * @example
 * DistributedLockModule.forRootAsync({
 *   inject: [ConfigService],
 *   useFactory: (config: ConfigService) => ({ store: config.get<string>('LOCK_STORE') }),
 * });
 */
export interface AsyncLockOptions extends StaticLockOptions, Pick<ModuleMetadata, 'imports'> {
  readonly useFactory?: (
    ...dependencies: never[]
  ) => DistributedLockOptions | Promise<DistributedLockOptions>;
  readonly inject?: readonly (InjectionToken | OptionalFactoryDependency)[];
  readonly useClass?: Type<DistributedLockOptionsFactory>;
  readonly useExisting?: InjectionToken<DistributedLockOptionsFactory>;
}

/** The injection token of the validated options. */
export const LOCK_OPTIONS = Symbol.for('nestjs-distributed-lock/options');

export const MODULE_RULES = {
  store: 'url',
  stores: 'any',
  name: 'any',
  namespace: 'any',
  otherNamespaces: ['ignore'],
  outerTransaction: ['ignore'],
  tenant: 'function',
  defaults: LOCK_DEFAULT_RULES,
  idempotency: {
    store: 'url',
    defaults: IDEMPOTENCY_DEFAULT_RULES,
    encryption: 'any',
    caller: ['anybody'],
    enterTenant: 'function',
    findLegacyRecords: valueRule('flag', true),
    onEvent: 'function',
    purgeEveryMs: PURGE_PERIOD_RULE,
  } satisfies OptionRules<IdempotencyModuleOptions>,
  campaign: valueRule('flag', true),
  script: valueRule('flag', false),
  bootWaitMs: new NumberRule('bootWaitMs', { type: 'duration', default: 30_000, atLeast: 0, infinite: true }),
  shutdownGraceMs: SHUTDOWN_GRACE_RULE.named('shutdownGraceMs'),
  finishOnShutdown: valueRule('flag', true),
  clock: 'any',
  filter: valueRule('flag', true),
  convertErrors: valueRule('flag', true),
  httpExceptions: valueRule('flag', false),
  idempotentRoutes: valueRule('flag', false),
} satisfies OptionRules<DistributedLockOptions & StaticLockOptions>;

/** Reads the options that are needed before any provider exists. */
export function staticOptions(given: StaticLockOptions): Required<StaticLockOptions> {
  const {
    filter = MODULE_RULES.filter.default,
    convertErrors = MODULE_RULES.convertErrors.default,
    httpExceptions = MODULE_RULES.httpExceptions.default,
    idempotentRoutes = MODULE_RULES.idempotentRoutes.default,
  } = convertOptions(given, MODULE_RULES);
  return { filter, convertErrors, httpExceptions, idempotentRoutes };
}

const ASYNC_RULES: OptionRules<AsyncLockOptions> = {
  imports: 'any',
  inject: 'any',
  useFactory: 'any',
  useClass: 'any',
  useExisting: 'any',
  filter: MODULE_RULES.filter,
  convertErrors: MODULE_RULES.convertErrors,
  httpExceptions: MODULE_RULES.httpExceptions,
  idempotentRoutes: MODULE_RULES.idempotentRoutes,
};

/** @throws {LockConfigInvalidError} an option beside the factory is unknown, or belongs into its result */
export function checkAsyncOptions(given: AsyncLockOptions): void {
  const misplaced = Object.keys(given).filter((name) => name in MODULE_RULES && !(name in ASYNC_RULES));
  if (misplaced.length > 0)
    throw invalidOption(
      `forRootAsync() takes ${misplaced.join(' and ')} only from the result of its factory`,
    );
  readOptions('DistributedLockModule.forRootAsync()', given, ASYNC_RULES);
}

/** The module's options, checked and converted. */
export type ModuleOptions = InMilliseconds<DistributedLockOptions>;

/** @throws {LockConfigInvalidError} names the option and says what to write */
export function checkOptions(given: DistributedLockOptions = {}): ModuleOptions {
  const options = readOptions('DistributedLockModule', given, MODULE_RULES);
  if (options.stores && 'default' in options.stores) {
    throw invalidOption('stores.default has the name of the option store. Write it there, or rename it');
  }
  if (options.namespace === '')
    throw invalidOption(
      'namespace is empty. Give it a name. Omit it only if this application has never had one',
    );
  if (options.bootWaitMs != null) MODULE_RULES.bootWaitMs.check(options.bootWaitMs);
  if (options.shutdownGraceMs != null) MODULE_RULES.shutdownGraceMs.check(options.shutdownGraceMs);
  // readOptions() has dropped a blank URL from its copy. `redisStore()` replaces only a store that was never mentioned.
  if (typeof given.idempotency?.store === 'string' && options.idempotency?.store === undefined)
    return { ...options, idempotency: { ...options.idempotency, store: undefined } };
  return options;
}

/**
 * As {@link checkOptions}, for the result of a factory.
 *
 * @param beside the options of `forRootAsync()`
 */
export function checkFactoryOptions(
  made: (DistributedLockOptions & StaticLockOptions) | undefined,
  beside: StaticLockOptions,
): ModuleOptions {
  const misplaced = (['idempotentRoutes', 'httpExceptions'] as const).filter(
    (name) => made?.[name] !== undefined && made[name] !== beside[name],
  );
  if (misplaced.length > 0)
    throw invalidOption(
      `${misplaced.join(' and ')} cannot come from a factory. Write forRootAsync({ ${misplaced.join(', ')}, useFactory })`,
    );
  return checkOptions(made);
}

/** Those options of the module that its `LockService` takes. */
export function lockServiceOptionsIn(
  options: Omit<DistributedLockOptions, 'stores'>,
): Omit<LockServiceOptions, 'stores'> {
  const { name, namespace, tenant, outerTransaction, otherNamespaces, defaults, clock } = options;
  return {
    name,
    namespace,
    tenant: tenant?.bind(options),
    outerTransaction,
    otherNamespaces,
    defaults,
    clock,
  };
}

export function invalidOption(why: string): LockConfigInvalidError {
  return new LockConfigInvalidError(`DistributedLockModule: ${why}.`);
}
