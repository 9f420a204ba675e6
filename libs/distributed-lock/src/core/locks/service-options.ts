// The options of `LockService` and of its methods, with their validation rules.

import type { CommandFlags } from '../activity/format.js';
import type { LockEventHub } from '../events/events.js';
import type { KeySpaceOptions } from '../keys/key-space.js';
import type { Lease } from '../leases/lease.js';
import { LOCK_RULES, type LockDefaults, type LockOptions } from '../options/options.js';
import type { Clock } from '../runtime/clock.js';
import type { LockStore } from '../store/store.js';
import type { OptionRules } from '../validation/read-options.js';
import type { StrictVersion } from '../validation/strict.js';

/** Options for creating a {@link LockService} outside Nest. */
export interface LockServiceOptions extends KeySpaceOptions {
  /**
   * @internal The CLI flags that select each store, by store name. Messages use them in the commands that they suggest.
   */
  readonly flags?: Readonly<Record<string, CommandFlags>>;
  /** The stores by name. `default` is used when a call names none. */
  readonly stores: Readonly<Record<string, LockStore>>;
  /**
   * Rejects the common mistakes that can lose data, instead of warning of them. Each value names a fixed list of
   * checks, and includes those of the lower values. An explicit option, such as `readBeforeLock: 'warn'`, overrides its
   * check. Default: none, so that existing programs keep working.
   */
  readonly strict?: StrictVersion | false | undefined;
  /**
   * `'ignore'` turns off `TRANSACTION_UNTRACKED` for all locked and idempotent calls, for example in tests that run in
   * one transaction. That check reports a call inside a transaction that this library does not track. Outside tests,
   * set `outerTransaction` on a single `@Locked` or `@Idempotent` instead. Default: calls are checked.
   */
  readonly outerTransaction?: 'ignore' | undefined;
  /**
   * `'ignore'` turns off the warning that another namespace fences the same table. Set it only if each row belongs to
   * one namespace, as with a namespace per tenant. Default: it warns.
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
   * The caller's lease, for a reentrant call with the same lock and token. Calls that share a lease run one
   * at a time. Each waits up to `waitMs` if given, otherwise one minute.
   */
  readonly lease?: Lease | undefined;
  /**
   * The `EntityManager` or `QueryRunner` of the open transaction that the work uses. Pass it if that transaction may
   * already hold the lock from an earlier call. This call then uses the same lock, instead of waiting for COMMIT.
   * `acquire()` takes this option too, and `@Locked` finds the manager among the method's arguments. Without a manager,
   * `currentManager` and `resume` of `DistributedLockTypeOrmModule.forRoot()` decide whether the call may use that
   * lock.
   */
  readonly transaction?: object | undefined;
}

export type AcquireOptions = Omit<WithLockOptions, 'lease'>;
export type AnyWithLockOptions = WithLockOptions & { readonly onBusy?: unknown };

export const ACQUIRE_RULES: OptionRules<AcquireOptions> = { ...LOCK_RULES, transaction: 'any' };
export const WITH_LOCK_RULES: OptionRules<AnyWithLockOptions> = {
  ...ACQUIRE_RULES,
  lease: 'any',
  onBusy: 'any',
};
