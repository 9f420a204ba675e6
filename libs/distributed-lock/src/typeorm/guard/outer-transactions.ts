import type { QueryRunner } from 'typeorm';

import { type Lease, LockInsideTransactionError, MANY_KEYS, nextMoment } from '../../locks/index.js';
import type { Dialect } from '../../sql/index.js';
import type { FencedEntity } from '../fence/index.js';
import type { ObservedStatement, ResumeGuesses } from '../resume-guesses/index.js';
import { currentPersistCall } from './call-context.js';
import type { Statement } from './connection/statement.js';
import { driverQuery } from './driver-query.js';
import type { Violation } from './guard-policy.js';
import { ResumedCalls, type Retaining } from './resumed-calls.js';
import { LOST_BEFORE_COMMIT, type Transaction, type Transactions } from './transactions.js';
import { currentWriteCall } from './write-call.js';

type Hazard = Pick<Violation, 'problem' | 'fix'>;

const KEEP_CONTEXT =
  'If a queue started this in the transaction of another call, wrap the queue: keepContext(queue).';
export const LOCK_FIRST =
  'Lock first, then begin: put @Locked above @Transactional, withLock() around transaction(), or LockInterceptor before a ' +
  `transaction interceptor. ${KEEP_CONTEXT}`;

const OLD_SNAPSHOT: Hazard = {
  problem: 'is in a transaction whose snapshot is older than the lock, so its reads may be stale',
  fix: `Begin the transaction with READ COMMITTED, or change the order. ${LOCK_FIRST}`,
};
const SAME_METHOD: Hazard = {
  problem: 'is in the transaction of another call of the same locked method',
  fix: `If the method calls itself, lock all keys at once: @Locked([first, second]). ${LOCK_FIRST}`,
};
const RELEASED_EARLY: Hazard = {
  problem: 'is committed after its lock was released by lease.release()',
  fix: 'Release after COMMIT, or let withLock() or @Locked release the lock.',
};

/** These take no snapshot. */
const READS_NOTHING = /^\s*(?:set|show|savepoint|release|rollback)\b(?![^]*\b(?:select|snapshot)\b)/i;

/** A transaction that began before a lock that it is used under. */
interface Outer extends Retaining {
  readonly leases: Set<Lease>;
  /** A list of context leases that are all retained and safe. Later statements under the same list skip it. */
  safe?: readonly Lease[];
}

/** A write that carries fencing tokens. */
export interface GuardedWrite {
  readonly entity: FencedEntity;
  readonly leases: readonly Lease[];
}

/** Makes transactions safe that begin outside the lock, in an interceptor or a calling service. See ADR 28. */
export class OuterTransactions {
  readonly #known = new WeakMap<object, Outer>();
  readonly #resumed: ResumedCalls;

  /**
   * @param guesses undefined with `resume: 'explicit'`
   * @param fencedAt since when earlier owners of a lock cannot write any more
   */
  constructor(
    private readonly dialect: Dialect,
    private readonly transactions: Transactions,
    private readonly guesses: ResumeGuesses | undefined,
    private readonly fencedAt: (lease: Lease) => number,
  ) {
    this.#resumed = new ResumedCalls({
      policy: transactions.policy,
      guesses,
      retainingOf: (locks) => this.#known.get(locks),
      hasOneSnapshot: (transaction) => this.#hasOneSnapshot(transaction),
    });
  }

  /**
   * Called before each statement but BEGIN, COMMIT and ROLLBACK. Undefined when there is nothing to wait for.
   *
   * @throws {LockInsideTransactionError} a guarded write may rest on stale reads
   * @throws {OutsideTransactionError} the statement bypasses a transaction whose lock its call has resumed
   */
  beforeStatement(statement: Statement, guarded: () => GuardedWrite | undefined): Promise<void> | undefined {
    if (READS_NOTHING.test(statement.sql)) return undefined;
    return statement.leases.some(({ hold }) => hold.resumption)
      ? this.#beforeResumedStatement(statement, guarded())
      : this.#follow(statement, guarded);
  }

  /** A statement that is rejected must not make its transaction retain the lock, so the checks come first. */
  async #beforeResumedStatement(statement: Statement, write: GuardedWrite | undefined): Promise<void> {
    const observed = observe(statement, write);
    for (const lease of statement.leases) {
      const wait = this.#resumed.beforeStatement(lease, observed, statement.transaction);
      if (wait) await wait;
    }
    await this.#follow(statement, () => write);
  }

  #follow(statement: Statement, guarded: () => GuardedWrite | undefined): Promise<void> | undefined {
    const { transaction, leases } = statement;
    if (!transaction) return undefined;
    transaction.snapshotAt ??= nextMoment();
    const outer = this.#known.get(transaction.end.locks);
    const isSafe = outer?.safe === leases;
    const later = isSafe ? [] : leases.filter((lease) => isOuter(transaction, lease));
    if (later.length === 0 && !outer) return undefined;
    const isCheckNeeded = !isSafe || leases.some(({ hold }) => hold.resumption);
    return this.#use(transaction, later, statement, isCheckNeeded ? guarded() : undefined);
  }

  /** @throws {LockInsideTransactionError} reads in the transaction of `runner` may be older than the lock */
  async requireFresh(runner: QueryRunner, lease: Lease, entity: Violation['entity']): Promise<void> {
    const transaction = this.transactions.usedBy(runner);
    if (!transaction || !isOuter(transaction, lease)) return;
    this.#outer(transaction).isGuarded = true;
    const hazard = await this.#retain(transaction, lease);
    if (!hazard) return;
    const { key, store } = lease;
    this.transactions.policy.enforce(
      { kind: 'transaction', entity, key, ...hazard },
      () =>
        new LockInsideTransactionError(
          `A write under "${key}" was rejected, because it ${hazard.problem}. ${hazard.fix}`,
          { key, store, outcome: 'unknown' },
        ),
    );
  }

  /** Also protects tables without a token column, as far as this process knows of the loss. */
  beforeCommit({ end, leases }: Transaction): void {
    const outer = this.#known.get(end.locks);
    const [entity] = outer?.written ?? [];
    if (!outer || entity === undefined) return;
    const { policy } = this.transactions;
    for (const lease of outer.leases) {
      if (leases.has(lease)) continue; // checked with the guarded writes
      const { key } = lease;
      const loss = lease.lossError();
      if (loss) policy.enforce({ entity, key, ...LOST_BEFORE_COMMIT }, () => loss);
      else if (lease.state.kind === 'released')
        policy.report({ kind: 'transaction', entity, key, ...RELEASED_EARLY });
    }
  }

  async #use(
    transaction: Transaction,
    leases: readonly Lease[],
    statement: Statement,
    guarded: GuardedWrite | undefined,
  ): Promise<void> {
    if (this.guesses) this.#resumed.requireNoLostUpdate(transaction, observe(statement, guarded));
    const tables = statement.writes.flatMap(({ table }) => table.slice(-1));
    for (const table of tables) this.#outer(transaction).written.add(table.toLowerCase());
    if (guarded?.leases.some((lease) => leases.includes(lease))) this.#outer(transaction).isGuarded = true;
    const hazards = await Promise.all(leases.map((lease) => this.#retain(transaction, lease)));
    const outer = this.#outer(transaction);
    if (leases.length >= MANY_KEYS && outer.isGuarded && !hazards.some(Boolean))
      outer.safe = statement.leases;
    const [entity] = tables;
    for (const [index, lease] of leases.entries()) {
      const hazard = hazards[index];
      if (!hazard || entity === undefined || statement.isUnfenced) continue;
      if (guarded?.leases.includes(lease)) await this.requireFresh(transaction.runner, lease, guarded.entity);
      else this.transactions.policy.report({ kind: 'transaction', entity, key: lease.key, ...hazard });
    }
  }

  /** Resolves with the reason why writes under the lock are unsafe, if they are. */
  #retain(transaction: Transaction, lease: Lease): Promise<Hazard | undefined> {
    const { leases, freshSince, isGuarded } = this.#outer(transaction);
    const { locks } = transaction.end;
    const { hold } = lease;
    const since = freshSince.get(hold) ?? Math.max(this.fencedAt(lease), hold.resumption?.at ?? 0);
    freshSince.set(hold, since);
    leases.add(lease);
    locks.retain(hold);
    this.guesses?.noteRetaining(transaction, isGuarded);
    return this.#hazardOf(transaction, lease, since);
  }

  async #hazardOf(transaction: Transaction, { hold }: Lease, since: number): Promise<Hazard | undefined> {
    if (hold.takenBy)
      for (const earlier of transaction.heldAtBegin)
        if (!earlier.over && earlier.hold !== hold && earlier.hold.takenBy === hold.takenBy)
          return SAME_METHOD;
    if ((transaction.snapshotAt ?? Infinity) > since) return undefined;
    return (await this.#hasOneSnapshot(transaction)) ? OLD_SNAPSHOT : undefined;
  }

  /** The level may be a default of the server, the user or the session. On SQLite nobody else writes during a transaction. */
  async #hasOneSnapshot(transaction: Transaction): Promise<boolean> {
    if (this.dialect === 'sqlite') return false;
    if (transaction.oneSnapshot !== undefined) return transaction.oneSnapshot;
    const [row] = await driverQuery(
      transaction.runner,
      this.dialect === 'postgres'
        ? `SELECT current_setting('transaction_isolation') AS "Value"`
        : "SHOW SESSION VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation')",
    );
    return (transaction.oneSnapshot = !/^read/i.test(String(row?.['Value'])));
  }

  #outer(transaction: Transaction): Outer {
    const { locks } = transaction.end;
    const outer = this.#known.get(locks) ?? {
      transaction,
      leases: new Set(),
      written: new Set(),
      freshSince: new Map(),
      isGuarded: false,
      isOverdue: false,
    };
    this.#known.set(locks, outer);
    return outer;
  }
}

function isOuter({ begunAt, end }: Transaction, { hold, over }: Lease): boolean {
  return (
    begunAt < (hold.resumption?.at ?? hold.takenAt) &&
    end.at === Infinity &&
    (!over || hold.retainedBy?.has(end.locks) === true)
  );
}

function observe(
  { sql, leases, writes, isAuxiliary }: Statement,
  write: GuardedWrite | undefined,
): ObservedStatement {
  return {
    sql,
    leases,
    write,
    isRead: writes.length === 0 && !isAuxiliary && !currentPersistCall(),
    hasStaleValues:
      write !== undefined && currentWriteCall()?.reported.has(`stale-read ${write.entity.name}`) === true,
  };
}
