// Checks the statements of a call that resumed a retained lock, when they bypass the retaining transaction.
// `OuterTransactions` calls it. See ADR 28.

import {
  commandTimeoutMs,
  type Hold,
  isProvisional,
  type Lease,
  LockInsideTransactionError,
  nextSequenceNumber,
  OutsideTransactionError,
  withinTime,
} from '../../../core/index.js';
import { type ClassifiedSql, wordOf } from '../../../sql/index.js';
import type { Hazard } from '../../../transaction/index.js';
import type { ObservedStatement, ResumeGuesses, RowChange } from '../../resume-guesses/index.js';
import type { GuardPolicy } from '../policy/guard-policy.js';
import type { Transaction } from '../transactions/transactions.js';

const START_APART =
  'If the call is unrelated work, such as an event listener, start it after COMMIT. If a queue started it, wrap the queue: keepContext(queue).';
const NOT_CONFIRMED: Hazard = {
  problem: 'bypasses the transaction of currentManager, whose lock its call has resumed',
  fix: `Use the manager of that transaction. ${START_APART}`,
};
const UNCOMMITTED: Hazard = {
  problem: 'bypasses the open transaction that retains its lock, and cannot see its uncommitted writes',
  fix: `Use the manager of that transaction. ${START_APART}`,
};
const OVERWRITES: Hazard = {
  problem:
    'may overwrite a change that its call has not seen, after that call resumed the lock of a transaction on a guess',
  fix:
    "Pass the transaction's manager to each call that belongs to it, and set resume: 'explicit'. An increment also passes, and so does " +
    'an update whose criteria name the primary key and the current value, if you test `affected`.',
};

/**
 * The longest time that a statement waits for a lock-retaining transaction to end. A limit is needed because the
 * transaction may itself be awaiting the statement's call, and would then never end.
 */
const LONGEST_WAIT_MS = 60_000;

type Resumption = NonNullable<Hold['resumption']>;

/** A transaction that retains locks. */
export interface Retaining {
  readonly transaction: Transaction;
  /** The tables that the transaction has written since it first retained a lock, in lower case. */
  readonly written: Set<string>;
  /** True once the transaction has made a guarded write, or locked a fence row, under one of its retained locks. */
  isGuarded: boolean;
  /** True once a statement has timed out while waiting for the transaction to end. */
  isOverdue: boolean;
}

interface Dependencies {
  readonly policy: GuardPolicy;
  /**
   * The heuristics that guess which transaction a call belongs to. Undefined with `resume: 'explicit'`, which does not
   * guess.
   */
  readonly guesses: ResumeGuesses | undefined;
  /**
   * Finds the retaining transaction that owns this set of locks. Undefined if the transaction belongs to another
   * DataSource.
   */
  retainingOf(locks: object): Retaining | undefined;
  hasOneSnapshot(transaction: Transaction): Promise<boolean>;
}

export class ResumedCalls {
  constructor(private readonly dependencies: Dependencies) {}

  /**
   * Checks a statement of a call that has resumed a retained lock. Running in the retaining transaction confirms that
   * the call belongs to it. Returns undefined if there is nothing to wait for.
   *
   * @param own the transaction that the statement runs in
   *
   * @throws {OutsideTransactionError} the statement must not bypass a retaining transaction
   *
   * @throws {LockInsideTransactionError} it may overwrite a fenced change of that transaction
   */
  beforeStatement(
    lease: Lease,
    statement: ObservedStatement,
    own: Transaction | undefined,
  ): Promise<void> | undefined {
    const { resumption } = lease.hold;
    if (!resumption || lease.over) return undefined;
    if (own && resumption.unconfirmed.delete(own.end.locks)) this.dependencies.guesses?.noteConfirmed(own);
    const bypassed = resumption.from
      .flatMap((locks) => this.dependencies.retainingOf(locks) ?? [])
      .filter(({ transaction }) => transaction !== own);
    return bypassed.length > 0 ? this.#checkBypass(bypassed, lease, resumption, statement, own) : undefined;
  }

  async #checkBypass(
    bypassed: readonly Retaining[],
    lease: Lease,
    resumption: Resumption,
    statement: ObservedStatement,
    own: Transaction | undefined,
  ): Promise<void> {
    const { guesses } = this.dependencies;
    for (const other of bypassed) {
      const { end } = other.transaction;
      if (!guesses && isProvisional(resumption) && end.at === Infinity) {
        this.#reject(NOT_CONFIRMED, lease, lease.template);
        continue;
      }
      const isGuess = guesses !== undefined && resumption.unconfirmed.has(end.locks);
      if (mentionsAny(statement.sql, other.written) || (statement.write && other.isGuarded))
        await this.#awaitEnd(other, lease, resumption, statement, own, isGuess);
      if (
        isGuess &&
        guesses.lostUpdatesOf(other.transaction).beforeProvisional(lease.hold, resumption, statement)
      )
        this.#rejectOverwrite(statement);
      if (statement.write && !other.isGuarded)
        other.transaction.freshSince.set(lease.hold, nextSequenceNumber());
    }
  }

  /** The statement changes rows under the resumed lock, so it has a `change` and a lease. */
  #rejectOverwrite({ write, leases, change }: ObservedStatement): void {
    const entity = write?.entity ?? (change as RowChange).table;
    const { key, store } = (write?.leases ?? leases)[0] as Lease;
    this.dependencies.policy.enforce(
      { kind: 'transaction', entity, key, ...OVERWRITES },
      () =>
        new LockInsideTransactionError(
          `A write under "${key}" was rejected, because it ${OVERWRITES.problem}. ${OVERWRITES.fix}`,
          { key, store, outcome: 'unknown' },
        ),
    );
  }

  /**
   * Delays a statement that bypasses the retaining transaction until that transaction has ended. The transaction can
   * end only if it does not await the statement's call, as when a queue or an event started that call. If the
   * transaction does not end in time, the statement is rejected.
   *
   * There is one exception, unless `resume` is `'explicit'`: if the transaction has no guarded writes, one of its own
   * calls may bypass it on purpose. For compatibility, such a statement is only reported.
   */
  async #awaitEnd(
    other: Retaining,
    lease: Lease,
    resumption: Resumption,
    { sql }: ObservedStatement,
    own: Transaction | undefined,
    isGuess: boolean,
  ): Promise<void> {
    const { guesses, policy } = this.dependencies;
    const { end } = other.transaction;
    const isStrict = !guesses || other.isGuarded || (isGuess && guesses.namesAny(sql, other.written));
    if (end.at === Infinity && (isStrict || !other.isOverdue)) {
      await this.#waitForEnd(other.transaction, lease.hold, isGuess && isStrict ? resumption : undefined);
      other.isOverdue = end.at === Infinity;
    }
    const hasOlderSnapshot = own !== undefined && (own.snapshotAt ?? Infinity) < end.at;
    if (end.at !== Infinity && !(hasOlderSnapshot && (await this.dependencies.hasOneSnapshot(own)))) return;
    const [entity = lease.template] = other.written;
    if (isStrict) this.#reject(UNCOMMITTED, lease, entity);
    else policy.report({ kind: 'transaction', entity, key: lease.key, ...UNCOMMITTED });
  }

  /**
   * Waits a limited time for the transaction to end. If the waiting call is probably unrelated to the transaction, it
   * waits as long as it would have waited for the lock. It stops early if a call inside the transaction requests that
   * lock.
   */
  async #waitForEnd(transaction: Transaction, hold: Hold, unrelated: Resumption | undefined): Promise<void> {
    const unrelatedWaitMs = unrelated ? Math.min(unrelated.waitMs, LONGEST_WAIT_MS) : 0;
    let unsubscribe: (() => void) | undefined;
    const ended = (): Promise<void> =>
      new Promise((resolve) => {
        transaction.end.cleanups.push(resolve);
        if (unrelated) unsubscribe = this.dependencies.guesses?.onDemand(transaction, hold, resolve);
      });
    const waitMs = Math.max(commandTimeoutMs(hold.ttlMs), unrelatedWaitMs);
    // Ignore a timeout: the caller checks whether the transaction is still open.
    await withinTime(hold.clock, waitMs, ended).catch(() => undefined);
    unsubscribe?.();
  }

  #reject({ problem, fix }: Hazard, { key, store }: Lease, entity: string): void {
    this.dependencies.policy.enforce(
      { kind: 'transaction', entity, key, problem, fix },
      () =>
        new OutsideTransactionError(
          `A statement under "${key}" was rejected, because it ${problem}. ${fix}`,
          {
            key,
            store,
          },
        ),
    );
  }
}

/**
 * True if the SQL may read or write one of these tables. It can give false positives, because a column or an alias may
 * have the name of a table.
 */
function mentionsAny(sql: ClassifiedSql, tables: ReadonlySet<string>): boolean {
  if (tables.size === 0 || isPlainInsert(sql)) return false;
  const words = (text: string): string => ` ${text.replace(/[^\p{L}\p{N}_$]+/gu, ' ').trim()} `;
  const statement = words(sql.tokens.map(({ text }) => text.toLowerCase()).join(' '));
  return [...tables].some((table) => statement.includes(words(table)));
}

/** True for an INSERT that reads no row: it has no SELECT and no conflict clause. */
function isPlainInsert({ verb, writes: [write, another], tokens }: ClassifiedSql): boolean {
  return (
    verb === 'insert' && !write?.onConflict && !another && tokens.every((token) => wordOf(token) !== 'select')
  );
}
