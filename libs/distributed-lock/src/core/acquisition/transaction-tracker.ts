// What the core needs to know about the open transactions of a database. A fence whose database has transactions
// provides a `TransactionTracker`. `LockService` and `IdempotencyService` ask all of them through `TransactionTrackers`.

import type { Lease } from '../leases/lease.js';
import type { ResumeRules, RunInContext } from './retained-locks.js';

/** Tracks the transactions of one database. */
export interface TransactionTracker {
  /**
   * Runs an idempotent call, and tracks its writes in transactions that were already open. The record must not be
   * completed while those writes can still be rolled back.
   */
  runIdempotent<T>(key: string, work: () => Promise<T>): Promise<T>;
  /** The transactions that were open before the current idempotent call, and in which it has written. */
  outerTransactions(): readonly OuterTransaction[];
  /** Whether the async context shows an open transaction. Absent if the tracker cannot tell. */
  isInTransaction?(): boolean;
  /** Called for each new exclusive lock that the fence of this database does not protect. */
  noteUnfenced?(lease: Lease): void;
  /** Present if the transactions can retain locks. */
  readonly resumeRules?: ResumeRules;
}

/** `unknown`: COMMIT was sent and not confirmed. */
export type TransactionOutcome = 'committed' | 'rolled-back' | 'unknown';

/** Callbacks for the end of a transaction. */
export interface CommitHook {
  /** Prevents the COMMIT by throwing. */
  beforeCommit(): void;
  /** Called with the outcome. The application's COMMIT or ROLLBACK returns only after this has resolved. */
  settle(outcome: TransactionOutcome): Promise<void>;
}

export interface OuterTransaction {
  defer(hook: CommitHook): void;
}

/** The trackers of all databases of one lock service. */
export class TransactionTrackers {
  /** By the fence that provides each. */
  readonly #trackers = new Map<object, TransactionTracker>();

  set(fence: object, tracker: TransactionTracker): void {
    this.#trackers.set(fence, tracker);
  }

  delete(fence: object): void {
    this.#trackers.delete(fence);
  }

  /** See {@link TransactionTracker.runIdempotent}. */
  runIdempotent<T>(key: string, work: () => Promise<T>): Promise<T> {
    let tracked = work;
    for (const tracker of this.#trackers.values()) {
      const inner = tracked;
      tracked = () => tracker.runIdempotent(key, inner);
    }
    return tracked();
  }

  /**
   * Combines all {@link TransactionTracker.outerTransactions} into one, which settles when the last has ended.
   * Undefined if there is none.
   */
  outerTransaction(): OuterTransaction | undefined {
    const all = [...this.#trackers.values()].flatMap((tracker) => tracker.outerTransactions());
    if (all.length < 2) return all[0];
    return {
      defer(hook) {
        const outcomes: TransactionOutcome[] = [];
        const settle = async (outcome: TransactionOutcome): Promise<void> => {
          if (outcomes.push(outcome) < all.length) return;
          await hook.settle(new Set(outcomes).size === 1 ? outcome : 'unknown');
        };
        for (const one of all) one.defer({ ...hook, settle });
      },
    };
  }

  get isInTransaction(): boolean {
    for (const tracker of this.#trackers.values()) if (tracker.isInTransaction?.()) return true;
    return false;
  }

  /** Undefined if no transaction can retain a lock. */
  get resumeRules(): readonly ResumeRules[] | undefined {
    let all: ResumeRules[] | undefined;
    for (const { resumeRules } of this.#trackers.values()) if (resumeRules) (all ??= []).push(resumeRules);
    return all;
  }

  /** See {@link ResumeRules.contextFor}. */
  contextFor(hint: unknown, keys: () => readonly string[]): RunInContext | undefined {
    for (const { resumeRules } of this.#trackers.values()) {
      const runInContext = resumeRules?.contextFor?.(hint, keys);
      if (runInContext) return runInContext;
    }
    return undefined;
  }
}
