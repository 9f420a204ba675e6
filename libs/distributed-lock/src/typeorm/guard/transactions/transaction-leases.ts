// Tracks the locks that each transaction runs under, marks its PostgreSQL session with them so that the next owner can
// find it, and rolls it back when one is taken away. `RunnerGuard` calls it before each statement.

import { isLive, type Lease } from '../../../core/index.js';
import {
  advisoryMarks,
  markStatement,
  MOST_MARKED_KEYS,
  nameMark,
  type StaleSessions,
} from '../../../sql/fence/index.js';
import type { ClassifiedSql, Dialect } from '../../../sql/index.js';
import { interrupts, TRANSACTION_RULES } from '../../../transaction/index.js';
import { dataSourceOf } from '../../database/index.js';
import { driverQuery } from '../connection/driver-query.js';
import { representativesOf } from '../policy/multi-key-writes.js';
import type { IdleLimits } from './idle-transactions.js';
import type { Transaction } from './transactions.js';

export class TransactionLeases {
  #configuredName: string | undefined;

  constructor(
    private readonly dialect: Dialect,
    private readonly sessions: StaleSessions,
    private readonly idleLimits: IdleLimits,
    private readonly observing: boolean,
  ) {}

  /**
   * Returns the BEGIN statement with SQL appended that tags the session with its locks. Sending both together saves a
   * round trip.
   */
  beginning(transaction: Transaction, sql: string, leases: readonly Lease[]): string {
    this.#track(transaction, leases);
    if (transaction.mark.isCurrent || !this.sessions.enabled || transaction.pipeline) return sql;
    const heldLeases = markedLeases(transaction);
    transaction.mark.isCurrent = advisoryMarks(heldLeases) === undefined;
    return `${sql}\n; ${nameMark(this.#assumeName(transaction), heldLeases)}`;
  }

  /**
   * Call this after the session's `application_name` has been tagged with its locks. The tag is built from an assumed
   * original name. If the server's response shows a different original name, this tags the session again with that
   * name. Otherwise it returns undefined.
   */
  restoreName(transaction: Transaction): Promise<unknown> | undefined {
    const { runner, mark, over } = transaction;
    if (!mark.replaced || mark.replaced.name === mark.assumedName || over) return undefined;
    mark.assumedName = mark.replaced.name;
    mark.replaced = undefined;
    const sql = nameMark(this.#assumeName(transaction), markedLeases(transaction));
    return driverQuery(runner, sql)
      .catch(() => undefined) // ignored: the application's next statement will fail with the same cause
      .finally(() => {
        // This is the second statement in a row that tags `application_name` with the locks. If it did not find the
        // first tag there, other code is overwriting `application_name`.
        if (mark.replaced?.hadMark === false) mark.isOverwritten = true;
        mark.replaced = undefined;
      });
  }

  /**
   * Tags the session's `application_name` with its locks, and sets an idle timeout if other code overwrites that tag.
   * Returns a promise only if the statement has to wait for either.
   */
  beforeStatement(
    transaction: Transaction,
    { usesData, verb }: ClassifiedSql,
    leases: readonly Lease[],
  ): Promise<unknown> | undefined {
    this.#track(transaction, leases);
    // Tag the session with its locks only before a statement that can lock rows. Tagging may send a SELECT, after which
    // `SET TRANSACTION` would fail.
    if (!usesData || verb === 'set') return undefined;
    const marking = transaction.mark.isCurrent ? undefined : this.#mark(transaction);
    return marking
      ? marking.then(() => this.idleLimits.limitIfUnmarked(transaction))
      : this.idleLimits.limitIfUnmarked(transaction);
  }

  #mark(transaction: Transaction): Promise<unknown> | undefined {
    if (!this.sessions.enabled) return undefined;
    transaction.mark.isCurrent = true;
    const heldLeases = markedLeases(transaction);
    const advisory = advisoryMarks(heldLeases);
    if (transaction.pipeline?.isBeginning) {
      transaction.pipeline.addToBegin(markStatement(heldLeases));
      if (advisory) transaction.pipeline.addToBegin({ sql: advisory });
      return undefined;
    }
    const sql = `${nameMark(this.#assumeName(transaction), heldLeases)}; ${advisory ?? ''}`;
    return driverQuery(transaction.runner, sql).then(
      () => this.restoreName(transaction),
      () => undefined, // ignored: the application's next statement will fail with the same cause
    );
  }

  #track(transaction: Transaction, leases: readonly Lease[]): void {
    // In the transaction that save() opens by itself, track only the first few keys of a multi-key lock. A loop of
    // save() calls has a transaction for each row, so tracking all keys in each would be quadratic.
    const tracked = transaction.implicit ? representativesOf(leases) : leases;
    if (tracked !== transaction.mark.lastTracked) this.#add(transaction, tracked);
    transaction.mark.lastTracked = tracked;
    if (tracked === leases || transaction.leases.size === transaction.mark.trackedWrites) return;
    transaction.mark.trackedWrites = transaction.leases.size;
    this.#add(transaction, transaction.leases);
  }

  #add(transaction: Transaction, leases: Iterable<Lease>): void {
    const { heldLeases, end } = transaction;
    for (const lease of leases) {
      if (heldLeases.has(lease) || lease.over || lease.state.kind === 'released') continue;
      if (heldLeases.add(lease).size <= MOST_MARKED_KEYS) transaction.mark.isCurrent = false;
      end.cleanups.push(
        lease.onStateChange(() => this.#stateChanged(transaction, lease)),
        lease.hold.execution.onTerminate(() => void this.#abort(transaction, lease)),
      );
    }
  }

  #stateChanged(transaction: Transaction, lease: Lease): void {
    const { state, hold } = lease;
    if (isLive(state) || !transaction.isActive) return;
    if (state.kind === 'released') {
      // The transaction outlives the lock, perhaps because a queue started it in the lock's async context. Remove the
      // lock from the session's mark, so that the next owner does not terminate the session as stale.
      transaction.heldLeases.delete(lease);
      void this.#mark(transaction);
    } else {
      if (hold.retainedBy?.size) queueMicrotask(() => void hold.releaseIfUnused());
      const needsLock = transaction.leases.has(lease) || hold.retainedBy?.has(transaction.end.locks);
      if (needsLock && interrupts(lease, TRANSACTION_RULES.typeorm)) void this.#abort(transaction, lease);
    }
  }

  #assumeName(transaction: Transaction): string {
    return (transaction.mark.assumedName ??= this.#configuredName ??= configuredName(transaction));
  }

  /** Rolls the transaction back after its lock was lost, because its work may hang and keep the row locks. */
  async #abort(transaction: Transaction, lease: Lease): Promise<void> {
    const loss = lease.lossError();
    if (!loss || this.observing || transaction.failure || !transaction.isActive) return;
    transaction.fail(loss);
    // Send no ROLLBACK on SQLite, because its only connection is shared with other calls.
    if (this.dialect === 'sqlite') return;
    const cancelEviction = this.sessions.evictAfterGrace(lease);
    // AND CHAIN opens a new transaction, so a statement that is already on its way cannot autocommit. A failure is
    // ignored: on a broken connection the server has rolled back.
    const rollback = driverQuery(transaction.runner, 'ROLLBACK AND CHAIN').catch(() => undefined);
    transaction.aborting = rollback;
    await rollback;
    cancelEviction();
    transaction.end.reach('unknown');
  }
}

function configuredName({ runner }: Transaction): string {
  const options = dataSourceOf(runner).options as {
    readonly applicationName?: string;
    readonly extra?: { readonly application_name?: string };
    readonly url?: string;
  };
  const inUrl = options.url?.includes('application_name')
    ? new URLSearchParams(options.url.split('?')[1]).get('application_name')
    : null;
  return (
    inUrl ?? options.extra?.application_name ?? options.applicationName ?? process.env['PGAPPNAME'] ?? ''
  );
}

function markedLeases({ heldLeases }: Transaction): readonly Lease[] {
  return [...heldLeases].slice(0, MOST_MARKED_KEYS);
}
