// The argument and result types of `LockService.show()`, `list()`, `overview()` and `forceRelease()`. The CLI and the
// dashboard display them.

import type { LockOptions, StoreName } from '../options/options.js';
import type { LockHolder } from '../errors/errors.js';
import type { RecentActivity } from './recent-activity.js';

/** A held lock. */
export interface HeldLock {
  readonly key: string;
  readonly template: string;
  /** Name of the store as configured. */
  readonly store: string;
  /** The key with namespace and tenant. */
  readonly qualifiedKey: string;
  readonly holder: LockHolder;
  /** The number of permits of a semaphore. Each of its holders is listed separately. Absent for an exclusive lock. */
  readonly permits?: number | undefined;
  readonly ttlMs: number;
  /**
   * The time until the key is free if its holder does not renew. If it is less than half of `ttlMs`, the holder may
   * be dead. In a report of another process, it can be a second too low.
   */
  readonly remainingMs: number;
  /** How long locks of this template are usually held. Absent until the holder's process has enough samples. */
  readonly usualMs?: number;
  /** @internal The record of the idempotent call that holds the lock. Retries of that call wait there, and not at the lock. */
  readonly recordId?: string | undefined;
}

/** Calls that wait for one lock in one process. */
export interface WaitingCalls {
  readonly key: string;
  readonly template: string;
  readonly store: string;
  readonly qualifiedKey: string;
  /** The name of the process in which they wait. */
  readonly name: string;
  readonly calls: number;
  /** How long the first of them has waited. */
  readonly waitedMs: number;
}

/** The held locks and waiting calls of one process, or of all. */
export interface LockOverview {
  /** The longest held first. */
  readonly held: readonly HeldLock[];
  /** The longest wait first. */
  readonly waiting: readonly WaitingCalls[];
}

/** The merged reports of all processes. */
export interface ClusterSnapshot extends LockOverview {
  /** The number of locks that `held` omits. Each process reports only its 200 oldest. */
  readonly unlisted: number;
  readonly past: RecentActivity;
}

/** The store and tenant of a lock. */
export type LockLocation = Pick<LockOptions, 'store' | 'tenant'>;

/** The status of one lock across all processes. */
export interface LockStatus {
  readonly key: string;
  readonly store: string;
  /** The key with namespace and tenant. */
  readonly qualifiedKey: string;
  /**
   * Null if the key is free. A holder whose token is null has released the key, which stays taken for the rest of
   * `minHoldMs`.
   */
  readonly holder: LockHolder | null;
  /** The number of permits, if the key is a semaphore. */
  readonly permits?: number | undefined;
  /** The other holders of a semaphore. */
  readonly others: readonly LockHolder[];
  /** The time until the key is free if its holder does not renew. Null if unknown. */
  readonly remainingMs: number | null;
  readonly waiting: readonly WaitingCalls[];
}

/** Which locks `list()` shows. */
export interface ListOptions {
  /** The key prefix, without namespace and tenant. Default: all keys. */
  readonly prefix?: string;
  /** The maximum number of locks. Default 100. */
  readonly limit?: number;
  readonly store?: StoreName;
}

/** Which lock to force-release, and why. */
export interface ForcedRelease extends LockLocation {
  /** The holder's token, as returned by `show()`. */
  readonly token: number;
  /** For the event `released-by-hand`: who did it, and why. */
  readonly reason: string;
}

/** The result of `forceRelease()`. */
export interface ForcedReleaseAnswer {
  /** False if the lock had another holder by then, or none. In that case nothing was changed. */
  readonly released: boolean;
  /** The holder that lost the lock, or the current holder if it was not released. */
  readonly holder: LockHolder | null;
}
