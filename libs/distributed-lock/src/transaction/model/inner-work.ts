// The rules for locked and idempotent calls that begin inside a transaction, and send statements in it. Before each
// statement, a backend takes these steps in this order:
//
// 1. Reject or delay a bypass of a transaction that retains the lock. A rejected statement retains nothing.
// 2. Note the read, and tie the records of the calls to the transaction.
// 3. Retain each newer lock, and confirm a provisional call: see `Transaction.retain()`.
// 4. Check the snapshot, and pin. TypeORM awaits that before it sends. An adapter runs it beside the statement.
//
// Before COMMIT, it checks the retained locks. ADR 37 gives the reasons.

import {
  commandTimeoutMs,
  type Hold,
  type Lease,
  OutsideTransactionError,
  warn,
  WarnOnce,
  withinTime,
} from '../../core/index.js';
import type { Backend, Breach } from './backend.js';
import { type Hazard, RELEASED_EARLY, unsafeWrite, writeInOlderTransaction } from './errors.js';
import type { OpenCall } from './open-call.js';
import { isProvisional } from './retained-locks.js';
import type { Use } from './rules.js';
import type { Effect } from './statement.js';
import type { Transaction } from './transaction.js';

const NOT_CONFIRMED = 'bypasses the transaction of currentManager, whose lock its call has resumed';
const UNCOMMITTED =
  'bypasses the open transaction that retains its lock, and cannot see its uncommitted writes';

export const LOST_BEFORE_COMMIT: Hazard = {
  problem: 'is committed without its lock',
  fix: 'Enforce the guard, which rolls such a transaction back.',
};

/** How a statement relates to a transaction that it bypasses. */
export interface Bypass<T> {
  /** The table that both may use. Undefined if there is none, so that the statement need not wait. */
  overlapWith(retainer: T): string | undefined;
  /** Called if the statement may go on. */
  notePassed(retainer: T): void;
}

export class InnerWork<T extends Transaction, Entity = string> {
  readonly #warned = new WarnOnce();

  constructor(
    private readonly backend: Backend<T, Entity>,
    private readonly open: { openCalls(): readonly OpenCall[] },
  ) {}

  /**
   * Step 1 for a new transaction. The wait is short if the caller is an event listener whose emitter is about to commit.
   *
   * @throws {OutsideTransactionError} a transaction that retains the lock has not ended in time
   */
  async beforeBegin(lease: Lease): Promise<void> {
    if (lease.over || this.backend.rules.onBypass !== 'wait at BEGIN, reject later') return;
    for (const retainer of this.#retainersOf(lease))
      if (!(await hasEnded(retainer, lease))) this.#rejectBypass(UNCOMMITTED, lease);
  }

  /**
   * Step 1 for a statement in the transaction `own`. Returns undefined if there is nothing to wait for.
   *
   * @throws {OutsideTransactionError} the statement must not bypass a transaction that retains the lock
   */
  checkBypass(lease: Lease, own: T | undefined, bypass?: Bypass<T>): Promise<void> | undefined {
    const { resumption } = lease.hold;
    if (!resumption) return undefined;
    const bypassed = this.#retainersOf(lease).filter((retainer) => retainer !== own);
    if (this.backend.rules.onBypass !== 'wait if tables overlap' || !bypass) {
      if (bypassed.some(({ end }) => end.at === Infinity)) this.#rejectBypass(UNCOMMITTED, lease);
      return undefined;
    }
    if (lease.over) return undefined;
    if (own) resumption.unconfirmed.delete(own.end.locks);
    return bypassed.length > 0 ? this.#awaitRetainers(bypassed, lease, own, bypass) : undefined;
  }

  /** The idempotent calls that this code runs in, and that began after `transaction`. Innermost first. */
  callsInside({ begunAt }: T): readonly OpenCall[] {
    return this.open.openCalls().filter((call) => call.begunAt > begunAt);
  }

  /**
   * Step 2. Each backend calls it for each statement in a transaction. It makes the records of those calls wait for
   * `transaction`. A plain SELECT ties nothing: the call's effect is elsewhere.
   *
   * @param mayRepeat true if the application has said that the write may happen more than once
   * @throws {LockInsideTransactionError} a transactional call writes. Its own COMMIT cannot wait for this transaction
   */
  noteStatement(transaction: T, effect: Effect, mayRepeat = false): void {
    const calls = effect === 'read' ? [] : this.callsInside(transaction);
    const [innermost] = calls;
    if (!innermost) return;
    const enclosing = this.backend.enclosing();
    // Without the context, a queue may have run the write of another caller here. Then the rollback has not undone this call.
    const isAround = enclosing.includes(transaction);
    const { begunAt } = calls.at(-1) as OpenCall;
    if (isAround && enclosing.some(({ recordSince }) => recordSince > begunAt)) {
      if (effect === 'write' && !mayRepeat) throw writeInOlderTransaction(innermost.key);
      if (this.#warned.isFirst('older transaction')) warn('WRITE_IN_OLDER_TRANSACTION');
    }
    for (const call of calls) call.join(transaction, effect === 'write' && isAround);
  }

  /**
   * Step 4, for a statement that may rest on reads from before its lock.
   *
   * @throws {LockInsideTransactionError} the rules reject this use
   */
  judgeOldReads(use: Use, breach: Breach<Entity>): void {
    const { backend } = this;
    const verdict = backend.rules.underOlderSnapshot[use];
    if (verdict === 'reject' || (verdict === 'configured' && backend.protectsAllTables))
      backend.enforce(breach, () => unsafeWrite(breach.lease, breach, backend.rules.write));
    else if (verdict !== 'allow') backend.report(breach);
  }

  /**
   * Before COMMIT, for a retained lock that the fence does not check. That protects tables without a token column too, as
   * far as this process knows of the loss.
   *
   * @param effect the strongest that a statement under the lock has had
   * @throws {LeaseLostError}
   */
  checkRetained(lease: Lease, effect: Effect, entity?: string): void {
    const loss = effect === 'read' ? undefined : lease.lossError();
    if (loss) this.backend.enforce({ ...LOST_BEFORE_COMMIT, lease, entity, isStale: true }, () => loss);
    else if (effect === 'write' && lease.state.kind === 'released')
      this.backend.report({ ...RELEASED_EARLY, lease, entity });
  }

  /** The transactions that the lock was resumed from. Another one does not see their writes until they have ended. */
  #retainersOf({ hold }: Lease): readonly T[] {
    const all = hold.resumption?.from.map(({ transaction }) => transaction) ?? [];
    return all.filter((transaction) => this.backend.has(transaction));
  }

  async #awaitRetainers(
    bypassed: readonly T[],
    lease: Lease,
    own: T | undefined,
    bypass: Bypass<T>,
  ): Promise<void> {
    const resumption = lease.hold.resumption as NonNullable<Hold['resumption']>;
    for (const retainer of bypassed) {
      if (isProvisional(resumption) && retainer.end.at === Infinity) {
        this.#rejectBypass(NOT_CONFIRMED, lease);
        continue;
      }
      const table = bypass.overlapWith(retainer);
      if (
        table !== undefined &&
        !((await hasEnded(retainer, lease)) && (await this.#seesWritesOf(retainer, own)))
      )
        this.#rejectBypass(UNCOMMITTED, lease, table);
      bypass.notePassed(retainer);
    }
  }

  async #seesWritesOf({ end }: T, own: T | undefined): Promise<boolean> {
    return !own || (own.snapshotAt ?? Infinity) >= end.at || !(await this.backend.hasOneSnapshot?.(own));
  }

  #rejectBypass(problem: string, lease: Lease, entity?: string): void {
    const { key, store } = lease;
    const fix = this.backend.advice.bypass;
    const message = `A statement under "${key}" was rejected, because it ${problem}. ${fix}`;
    this.backend.enforce(
      { lease, entity, problem, fix },
      () => new OutsideTransactionError(message, { key, store }),
    );
  }
}

/**
 * Waits for the end of a transaction that retains `lease`. It can end only if it does not await the caller, as when a
 * queue or an event has started that. False after a timeout.
 */
async function hasEnded({ end }: Transaction, { hold }: Lease): Promise<boolean> {
  const ended = (): Promise<void> => new Promise((resolve) => end.cleanups.push(resolve));
  if (end.at === Infinity)
    await withinTime(hold.clock, commandTimeoutMs(hold.ttlMs), ended).catch(() => undefined);
  return end.at !== Infinity;
}
