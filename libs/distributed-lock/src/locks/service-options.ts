// The options of `LockService` and of its methods, with their validation rules.

import {
  type InMilliseconds,
  type Clock,
  type CommandFlags,
  type ForcedRelease,
  type KeySpaceOptions,
  type Lease,
  LOCK_DEFAULT_RULES,
  LOCK_RULES,
  type LockDefaults,
  type LockEventHub,
  type LockLocation,
  type LockOptions,
  type LockStore,
  type OptionRules,
  readOptions,
} from '../core/index.js';

/** Options for creating a {@link LockService} outside Nest. */
export interface LockServiceOptions extends KeySpaceOptions {
  /**
   * @internal The CLI flags that select each store, by store name. Messages use them in the commands that they suggest.
   */
  readonly flags?: Readonly<Record<string, CommandFlags>>;
  /** The stores by name. `default` is used when a call names none. */
  readonly stores: Readonly<Record<string, LockStore>>;
  /**
   * `'ignore'` turns off `TRANSACTION_UNTRACKED` for all locked and idempotent calls, for example in tests that run in
   * one transaction. That check reports a call inside a transaction whose COMMIT this library cannot see, so that a
   * lock would be released too early. Outside tests, set `outerTransaction` on a single `@Locked` or `@Idempotent`
   * instead. Default: the call fails if that transaction is provably open, and warns otherwise.
   */
  readonly outerTransaction?: 'ignore' | undefined;
  /**
   * `'ignore'` lets this program fence a table that a running program fences with another namespace or key. Set it only
   * if each row belongs to one namespace, as with a namespace per tenant. Default: the boot fails.
   */
  readonly otherNamespaces?: 'ignore' | undefined;
  readonly defaults?: LockDefaults;
  /** The name under which this process appears as a lock holder. Default: host name and process id. */
  readonly name?: string;
  readonly clock?: Clock;
  readonly events?: LockEventHub;
}

/** The work that runs under a lock. */
export type LockedWork<T> = (lease: Lease) => Promise<T> | T;

/** The options of `withLock()`. */
export interface WithLockOptions extends LockOptions {
  /**
   * Lets a nested call use the lock that its caller holds, instead of waiting for it:
   * `withLock(key, (lease) => withLock(key, { lease }, work))`.
   *
   * - If you pass one lease to several calls at once, as in `Promise.all()`, they run one at a time. A call that does
   *   not get its turn within a minute fails with `LOCK_TIMEOUT`, and has not run. A `waitMs` that the call itself
   *   passes can shorten that minute, but not extend it. The default `waitMs` applies only if you pass the outer lease
   *   by mistake, as described next.
   * - The nested `work` gets a lease of its own. Pass that one to calls inside it. With the outer lease, such a call
   *   would wait for its own caller, and time out.
   */
  readonly lease?: Lease | undefined;
  /**
   * The `EntityManager` or `QueryRunner` of the open transaction that the work uses. Pass it in each such call, so that
   * a second call for the same key reuses the lock.
   *
   * The lock stays held until COMMIT or ROLLBACK. Without this option, the second call may wait for its own transaction,
   * and fail with `LOCK_TIMEOUT`. With `@Locked`, pass the manager as an argument of the method instead.
   */
  readonly transaction?: object | undefined;
}

export type AcquireOptions = Omit<WithLockOptions, 'lease'>;
export type AnyWithLockOptions = WithLockOptions & {
  readonly onBusy?: unknown;
  /**
   * @internal True if the caller handles a busy lock itself, by its `onBusy`. Only the library sets it, on options that it
   * has validated.
   */
  readonly hasFallback?: boolean;
};

export const SERVICE_RULES: OptionRules<LockServiceOptions> = {
  stores: 'any',
  flags: 'any',
  namespace: 'any',
  tenant: 'function',
  outerTransaction: ['ignore'],
  otherNamespaces: ['ignore'],
  defaults: LOCK_DEFAULT_RULES,
  name: 'any',
  clock: 'any',
  events: 'any',
};
export const LOCATION_RULES: OptionRules<LockLocation> = { store: 'any', tenant: 'any' };
export const RELEASE_RULES: OptionRules<ForcedRelease> = { ...LOCATION_RULES, token: 'any', reason: 'any' };
export const ACQUIRE_RULES: OptionRules<AcquireOptions> = { ...LOCK_RULES, transaction: 'any' };
export const WITH_LOCK_RULES: OptionRules<AnyWithLockOptions> = {
  ...ACQUIRE_RULES,
  lease: 'any',
  onBusy: 'any',
  hasFallback: 'any',
};

/** The options of one call, converted. */
export type CallOptions = InMilliseconds<AnyWithLockOptions>;

/** `@Locked` has validated its options once, so its calls do not repeat that. */
export function readWithLockOptions(written: AnyWithLockOptions): CallOptions {
  return written.hasFallback === undefined
    ? readOptions('withLock()', written, WITH_LOCK_RULES)
    : (written as CallOptions);
}
