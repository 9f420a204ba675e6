import type { ActivityLog } from '../activity/recent-activity.js';
import type { AmbientTransactions } from '../context/ambient-transactions.js';
import type { Lifecycle } from '../context/lifecycle.js';
import type { Releases } from '../leases/releases.js';
import type { Renewals } from '../leases/renewals.js';
import type { LockTiming } from '../options/options.js';
import type { Instant } from '../runtime/clock.js';
import type { LockEventHub, LockSubject } from '../runtime/events.js';
import type { LockStore } from '../store/store.js';
import type { Terminations } from './termination.js';

/* What `../acquisition/acquiring.ts` passes to a new `Hold`. */

/** What the caller asked for. */
export interface HoldOptions extends LockSubject {
  /** The key with namespace and tenant, as the store and the fences know it. */
  readonly qualifiedKey: string;
  /** `library`: at the end of the work, as in `withLock()`. `caller`: explicitly, as after `acquire()`. */
  readonly releasedBy: 'library' | 'caller';
  /** Undefined for an exclusive lock. */
  readonly permits: number | undefined;
  readonly timing: LockTiming;
}

/** What the store has granted. */
export interface HoldGrant {
  readonly ownerId: string;
  readonly token: number;
  /** When the command was sent. The lease counts from then. */
  readonly sentAt: Instant;
}

/** What a hold needs to do its work. All holds of one store share it. */
export interface HoldDependencies {
  readonly store: LockStore;
  readonly renewals: Renewals;
  readonly releases: Releases;
  readonly events: LockEventHub;
  readonly lifecycle: Lifecycle;
  readonly fences: { readonly ambient: AmbientTransactions };
  readonly terminations: Terminations;
  readonly past: Pick<ActivityLog, 'noteHold'>;
}

/** The turn of a hold among the callers of this process that want the same key. */
export interface LocalTurn {
  /** Lets the next caller in. */
  pass(): void;
}

/** What a hold knows of a transaction that retains it. See retained-locks.ts. */
export interface Retainer<Hold> {
  noteResumed(hold: Hold): void;
  wakeNext(hold: Hold): void;
  callsEndedSince(hold: Hold, moment: number): number;
}

/** How a body got a lock that it did not acquire. */
export interface Resumption<Hold> {
  /** See `nextSequenceNumber()`. */
  readonly at: number;
  /** The transactions that retained the lock then. */
  readonly from: readonly Retainer<Hold>[];
  /** Those of them that the call has neither passed nor used. */
  readonly unconfirmed: Set<Retainer<Hold>>;
  /** The `waitMs` of the call. */
  readonly waitMs: number;
  /** Called when the body has ended. */
  onEnd?: () => void;
}
