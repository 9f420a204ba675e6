import type { LockOptions, StoreName } from '../options/options.js';
import type { LockHolder } from '../runtime/errors.js';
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
  /** How many may hold the key at the same time. Each of them is listed. Absent: one. */
  readonly permits?: number | undefined;
  readonly ttlMs: number;
  /**
   * When the key will be free if its holder does not renew. Less than half of `ttlMs`: the holder has missed
   * a renewal, and may be dead.
   */
  readonly remainingMs: number;
  /** How long locks of this template are usually held. Absent until their holder knows it. */
  readonly usualMs?: number;
}

/** Calls that wait for one lock in one process. */
export interface WaitingCalls {
  readonly key: string;
  readonly template: string;
  readonly store: string;
  readonly qualifiedKey: string;
  /** The process in which they wait. */
  readonly name: string;
  readonly calls: number;
  /** How long the first of them has waited. */
  readonly waitedMs: number;
}

/** What one process, or all of them, hold and wait for. */
export interface LockOverview {
  /** The longest held first. */
  readonly held: readonly HeldLock[];
  /** The longest wait first. */
  readonly waiting: readonly WaitingCalls[];
}

/** The merged reports of all processes. */
export interface ClusterSnapshot extends LockOverview {
  /** Locks beyond those in `held`: each process names its 200 oldest. */
  readonly unlisted: number;
  readonly past: RecentActivity;
}

/** The store and tenant of a lock. */
export type LockLocation = Pick<LockOptions, 'store' | 'tenant'>;

/** What is known of one lock, over all processes. */
export interface LockStatus {
  readonly key: string;
  readonly store: string;
  /** The key with namespace and tenant. */
  readonly qualifiedKey: string;
  /** Null: the key is free. If its token is null, the key has been released, and stays taken for `minHoldMs`. */
  readonly holder: LockHolder | null;
  /** How many may hold the key at the same time, if it has `permits`. */
  readonly permits?: number | undefined;
  /** Who else holds one of the permits. */
  readonly others: readonly LockHolder[];
  /** When the key will be free if its holder does not renew. Null if unknown. */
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
  /** The token of the holder, as `show()` has shown it. */
  readonly token: number;
  /** For the event `released-by-hand`: who did it, and why. */
  readonly reason: string;
}

/** What `forceRelease()` has done. */
export interface ForcedReleaseAnswer {
  /** False if the lock had another holder by then, or none. Then nothing was done. */
  readonly released: boolean;
  /** Who has lost the lock; or, if nothing was done, who holds it. */
  readonly holder: LockHolder | null;
}
