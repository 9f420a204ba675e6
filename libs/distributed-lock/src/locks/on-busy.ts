// The option `onBusy`: what a call returns if its lock stays busy. `withLock()` and `@Locked` both use it.

import {
  copyOf,
  hasCode,
  type KeysInput,
  labelledKey,
  LockConfigInvalidError,
  type LockEventHub,
  type LockTimeoutError,
} from '../core/index.js';
import {
  type AnyWithLockOptions,
  type LockedWork,
  WITH_LOCK_RULES,
  type WithLockOptions,
} from './service-options.js';

/** Identifies the busy lock. It is an error, so `onBusy` may throw it. */
export type BusyLock = LockTimeoutError & { readonly key: string; readonly store: string };

export type BusyHandling<Fallback = unknown> =
  'throw' | 'skip' | ((busy: BusyLock, ...args: never[]) => Fallback);

/** What a call resolves with if its lock stays busy. */
export type BusyResult<Busy> = Busy extends 'skip'
  ? undefined
  : Busy extends (busy: BusyLock) => infer Fallback
    ? Awaited<Fallback>
    : never;

interface Locks {
  readonly events: LockEventHub;
  withLock(key: KeysInput, options: WithLockOptions, work: LockedWork<unknown>): Promise<unknown>;
}

/** A call of `withLock()` that has the option `onBusy`. */
export async function withLockOrElse(
  locks: Locks,
  key: KeysInput,
  given: AnyWithLockOptions,
  work: LockedWork<unknown>,
): Promise<unknown> {
  const onBusy = readOnBusy(given.onBusy);
  const options = { ...copyOf(given, WITH_LOCK_RULES), onBusy: undefined, hasFallback: onBusy !== 'throw' };
  if (onBusy === 'skip') options.waitMs ??= 0;
  let hasLock = false;
  try {
    return await locks.withLock(key, options, (lease) => {
      hasLock = true;
      return work(lease);
    });
  } catch (error) {
    if (hasLock) throw error; // A timeout then comes from another lock, which the work has tried to acquire.
    return busyResult(error, onBusy, key, locks.events);
  }
}

function readOnBusy(given: unknown): BusyHandling {
  if (given === 'throw' || given === 'skip' || typeof given === 'function') return given as BusyHandling;
  throw new LockConfigInvalidError(
    `withLock(): "onBusy" has an unknown value. Write 'throw', 'skip' or a function.`,
  );
}

/**
 * The result of a call that has failed before its work began. Only a busy lock has one: any other error is rethrown.
 *
 * @param args what a function gets after the busy lock
 */
export function busyResult(
  error: unknown,
  onBusy: BusyHandling,
  keys: KeysInput,
  events: LockEventHub,
  args: readonly unknown[] = [],
): unknown {
  if (onBusy === 'throw' || !hasCode(error, 'LOCK_TIMEOUT')) throw error;
  const busy = error as BusyLock;
  if (typeof onBusy === 'function') return markingErrors(() => onBusy(busy, ...(args as never[])));
  const { key, retryAfterMs, store } = busy;
  const labelled = [keys].flat().map((one) => labelledKey(one));
  const { template = key } = labelled.find((one) => one.key === key) ?? {};
  events.emit({ type: 'skipped', key, template, store, retryAfterMs });
  return undefined;
}

const thrownByOnBusy = new WeakSet<object>();

/** Whether an `onBusy` function has thrown this error, which then stands for a busy lock. */
export function isThrownByOnBusy(error: unknown): boolean {
  return thrownByOnBusy.has(error as object);
}

function markingErrors(onBusy: () => unknown): unknown {
  try {
    const result = onBusy();
    return result instanceof Promise ? result.catch(markAndThrow) : result;
  } catch (error) {
    return markAndThrow(error);
  }
}

function markAndThrow(error: unknown): never {
  if (typeof error === 'object' && error !== null) thrownByOnBusy.add(error);
  throw error;
}
