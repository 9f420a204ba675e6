// Defines the `@Locked` decorator, which applications put on methods, and validates its options. locked-call.ts and
// locked-streams.ts run each call.

import { isDeepStrictEqual } from 'node:util';

import { LOCK_RULES, readOptions, type OptionRules, LockConfigInvalidError } from '../../core/index.js';
import { ON_CRASH_RULE } from '../../idempotency/index.js';
import type { KeysSource } from '../methods/method-key.js';
import type { DecoratedMethod, Method } from '../methods/method-source.js';
import { decoratedMethodsOf, wrapMethod } from '../methods/wrap-method.js';
import {
  CATCH_UP_RULE,
  isLocked,
  lockedMethod,
  lockedPromise,
  ON_BUSY_RULE,
  type LockedCall,
  type LockedMethod,
  type LockedOptions,
  type OnBusy,
} from './locked-call.js';
import { lockedIterable, lockedObservable } from './locked-streams.js';
import type { Fits } from './method-types.js';

/** What `@Locked(…)` returns. It checks the method against the key and the options. */
export type LockedDecorator<K, Busy extends OnBusy> = <M extends Method>(
  target: object,
  name: string | symbol,
  descriptor?: TypedPropertyDescriptor<M> & Fits<M, K, Busy>,
) => void;

/*
 * In an @example, write a space after the @ of a decorator. Otherwise editors read `@Locked` as a tag, like `@param`,
 * and cut the example off.
 */

/**
 * Runs the method under a lock, so that calls with the same key run one after the other, in all processes.
 *
 * The call acquires the lock before the method begins. It releases the lock when the promise of the method
 * settles, or when the returned stream ends. If the lock is lost before that, the method continues, and its
 * call rejects at the end.
 *
 * A nested call with the same key waits like any other, unless it is passed the lease: see `@CurrentLease()`.
 *
 * @example
 * class Billing {
 *   @ Locked('invoice:<id>')
 *   async settle(id: string): Promise<void> {
 *     // other calls with this id wait, in all processes, for as long as this one holds the lock
 *   }
 * }
 *
 * @param key which calls exclude each other. Class and method are not a part of it, so two methods may share a key. It is one of these:
 * - a template: `'invoice:<id>'` and `'invoice:<order.invoiceId>'` name a parameter, `'invoice:<0>'` its position
 * - a `lockKey()` with the names of parameters
 * - a function of the method's parameters that returns the key
 * - a list of templates, or a function that returns a list: `['account:<from>', 'account:<to>']`. The method runs when it has all of them
 *
 * A call without a value for the key is rejected. A parameter's default counts only if it is a literal.
 * @param options how long to wait, what to do when the lock stays busy, and so on
 * @throws {LockTimeoutError} from a call: the lock was busy for all of `waitMs`. The method did not run; see `onBusy`
 * @throws {StoreUnavailableError | ShuttingDownError} from a call: no lock can be acquired now. The method did not run
 * @throws {LockKeyInvalidError} from a call: a value in the key is undefined, null, '', NaN or an object. The method did not run
 * @throws {LeaseLostError} from a call: the lock was lost while the method ran, so another call may have run concurrently
 * @throws {LockConfigInvalidError} when the class is loaded: the key names no parameter, or this is no method. From a call: its object was
 * made outside Nest
 */
export function Locked<K extends KeysSource, Busy extends OnBusy>(
  key: K,
  options: LockedOptions<Busy> = {},
): LockedDecorator<K, Busy> {
  return (...target) => {
    const describe = (decorated: DecoratedMethod): LockedMethod =>
      reconcileWithInnerLocks(
        lockedMethod(decorated, key, readOptions(`@Locked on ${decorated.label}`, options, RULES)),
      );
    wrapMethod('@Locked', target, describe, (call) => RUN[call.method.kind](call));
  };
}

const RULES: OptionRules<LockedOptions> = {
  ...LOCK_RULES,
  onBusy: ON_BUSY_RULE,
  catchUpMs: CATCH_UP_RULE,
  onCrash: ON_CRASH_RULE,
  lease: 'function',
  returns: ['promise', 'observable', 'async-iterable'],
};

const RUN = {
  promise: lockedPromise,
  observable: lockedObservable,
  'async-iterable': lockedIterable,
} as const satisfies Record<LockedMethod['kind'], (call: LockedCall) => unknown>;

/**
 * Handles several `@Locked` decorators on one method. Only the innermost one fills `@CurrentLease()`, so this removes
 * the lease parameters from an outer one.
 *
 * @throws {LockConfigInvalidError} two locks can have the same key, so that calls could wait for each other
 */
function reconcileWithInnerLocks(method: LockedMethod): LockedMethod {
  const inner = decoratedMethodsOf(method.homeObject, method.name).filter(isLocked);
  if (inner.length === 0) return method;
  const { templates, options } = method;
  const inSameStore = inner.filter(
    (one) => options.store === one.options.store && options.tenant === one.options.tenant,
  );
  const innerTemplates = inSameStore.flatMap((one) => one.templates);
  for (const { text, literals } of templates) {
    const twin = innerTemplates.find((one) => isDeepStrictEqual(one.literals, literals));
    if (!twin) continue;
    throw new LockConfigInvalidError(
      twin.text === text
        ? `${method.label} has two @Locked with the key '${text}', and the inner one would wait for the outer one. Remove one.`
        : `${method.label} has two @Locked of one kind, so two calls with swapped values would wait for each other. ` +
            `Write @Locked(['${text}', '${twin.text}']), which takes them in a fixed order.`,
    );
  }
  return { ...method, leaseParameters: [] };
}
