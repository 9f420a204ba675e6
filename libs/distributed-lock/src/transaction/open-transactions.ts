// The open transactions of all databases of one application. `LockService` and `IdempotencyService` ask it. Each fence
// whose database has transactions adds a `TransactionTracker`.

import { contextChain, type Lease, type Tenant, TenantSet, type TransactionsPort } from '../core/index.js';
import { OpenCall } from './model/open-call.js';
import type { ResumeRules, RunInContext } from './model/retained-locks.js';
import type { OuterTransaction } from './model/transaction-end.js';
import { AmbientTransactions } from './untracked/ambient-transactions.js';
import { UntrackedTransactions } from './untracked/untracked-transactions.js';

/** Tracks the transactions of one database. */
export interface TransactionTracker {
  /**
   * From now on, calls `onBegin` for each transaction, and its result when that has ended. A tenant's database needs
   * it, or the calls of other tenants do not see its transactions.
   */
  watch?(onBegin: () => () => void): void;
  /** Whether the async context shows an open transaction. */
  isInTransaction?(): boolean;
  /** Called when an idempotent call begins, for a database whose work can write without a statement. */
  noteCall?(call: OpenCall): void;
  /** Called when a lock is requested, for any tenant. The trackers of tenants share one function. */
  readonly noteLockRequest?: () => void;
  /** Called for each exclusive lock that is acquired while a transaction is open. */
  noteAcquired?(lease: Lease): void;
  /** Present if the transactions can retain locks. */
  readonly resumeRules?: ResumeRules | undefined;
}

/**
 * A tenant's transaction may retain any lock, also one without a tenant. So each call asks a tenant's tracker while that
 * has an open transaction, and skips it while it is idle.
 */
export class OpenTransactions implements TransactionsPort {
  readonly ambient = new AmbientTransactions();
  readonly untracked = new UntrackedTransactions(this.ambient, () => this.#isInTracked());
  readonly #trackers = new TenantSet<TransactionTracker>();
  /** The tenants' trackers that have open transactions, with their number. */
  readonly #busy = new Map<TransactionTracker, number>();
  /** With the number of trackers that have each. */
  readonly #onLockRequest = new Map<() => void, number>();

  /** Returns the function that removes the tracker. Call that only once. */
  add(tracker: TransactionTracker, tenant?: Tenant): () => void {
    let isRemoved = false;
    const countOpen = (change: number): void => void (isRemoved || count(this.#busy, tracker, change));
    const { noteLockRequest } = tracker;
    this.#trackers.add(tracker, tenant);
    if (noteLockRequest) count(this.#onLockRequest, noteLockRequest, 1);
    if (tenant)
      tracker.watch?.(() => {
        countOpen(1);
        return () => countOpen(-1);
      });
    return () => {
      isRemoved = true;
      this.#trackers.delete(tracker);
      this.#busy.delete(tracker);
      if (noteLockRequest) count(this.#onLockRequest, noteLockRequest, -1);
    };
  }

  /**
   * Runs an idempotent call, and tracks its writes in transactions that were already open. Its record must not be
   * completed while those writes can still be rolled back.
   */
  runIdempotent<T>(key: string, work: () => Promise<T>): Promise<T> {
    if (this.#trackers.size === 0) return work();
    const call = new OpenCall(key, this);
    for (const tracker of this.#toAsk()) tracker.noteCall?.(call);
    return call.run(work);
  }

  /** The idempotent calls that this code runs in, the innermost first. */
  openCalls(): readonly OpenCall[] {
    const calls: OpenCall[] = [];
    for (let frame = contextChain.current; frame; frame = frame.outer) {
      const part = frame.part as OpenCall;
      if (part.transactions === this && !part.over) calls.push(part);
    }
    return calls;
  }

  /** The older transactions in which the current idempotent call has written, as one. Undefined if there is none. */
  outerTransaction(): OuterTransaction | undefined {
    return this.#trackers.size === 0 ? undefined : this.openCalls()[0]?.outerTransaction;
  }

  isInTransaction(): boolean {
    return this.#isInTracked() || this.ambient.isInTransaction;
  }

  noteAcquired(lease: Lease): void {
    for (const tracker of this.#toAsk()) tracker.noteAcquired?.(lease);
  }

  noteRelease(key: string): void {
    this.ambient.onRelease(key);
  }

  /** Notes a lock request, and returns the rules for it. Undefined if no transaction can retain the lock. */
  rulesForRequest(tenant?: Tenant): readonly ResumeRules[] | undefined {
    for (const listener of this.#onLockRequest.keys()) listener();
    let all: ResumeRules[] | undefined;
    for (const { resumeRules } of this.#toAsk(tenant)) if (resumeRules) (all ??= []).push(resumeRules);
    return all;
  }

  /** See {@link ResumeRules.contextFor}. */
  contextFor(hint: unknown): RunInContext | undefined {
    for (const { resumeRules } of this.#toAsk()) {
      const runInContext = resumeRules?.contextFor?.(hint);
      if (runInContext) return runInContext;
    }
    return undefined;
  }

  #isInTracked(): boolean {
    for (const tracker of this.#toAsk()) if (tracker.isInTransaction?.()) return true;
    return false;
  }

  #toAsk(tenant?: Tenant): Iterable<TransactionTracker> {
    const trackers = this.#trackers.of(tenant);
    return this.#busy.size > 0 ? new Set([...trackers, ...this.#busy.keys()]) : trackers;
  }
}

function count<Key>(counts: Map<Key, number>, key: Key, change: number): void {
  const sum = (counts.get(key) ?? 0) + change;
  if (sum > 0) counts.set(key, sum);
  else counts.delete(key);
}
