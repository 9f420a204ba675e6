// A call that entered on a guess, a guest, shares one fencing token with the transaction. So the fence cannot stop one
// from overwriting the other. This file does, for fenced rows. `WatchedTransaction` owns it.
//
// 1. The transaction does not overwrite the change of a guest, if it has read before that change and has not read the
//    table since.
// 2. A guest does not overwrite the change of the transaction, if one of its reads may have missed that change.
// 3. Nothing overwrites the change of a guest with an object that was loaded before it.
//
// No statement shows which read its values come from. A write after a new read passes, because correct programs send
// just that.

import { type Hold, nextSequenceNumber } from '../../core/index.js';
import type { GuardPort, ObservedStatement, OpenTransaction } from './guard-port.js';
import { overwrites, type RowChange } from './row-changes.js';
import { tablesNamedIn } from './table-names.js';

type Resumption = NonNullable<Hold['resumption']>;

/** A call that has resumed `hold` on a guess, and has not used the transaction. */
interface Guest {
  readonly hold: Hold;
  readonly resumption: Resumption;
}

interface GuestChange {
  readonly by: Resumption;
  readonly change: RowChange;
  /** A sequence number. */
  readonly at: number;
}

/** What one guest has read on other connections. */
interface GuestReads {
  hasRead: boolean;
  /** True for a call of `acquire()`: the guard sees only the statements that it sends in `lease.run()`. */
  mayReadUnobserved: boolean;
  /** The tables that it has read while the transaction was open. */
  readonly earlyTables: Set<string>;
}

/** Stands for the tables behind a view, a function or an unknown name. */
const ANY_TABLE = '';

export class LostUpdates {
  readonly #ownChanges: RowChange[] = [];
  readonly #guestChanges = new Map<Hold, GuestChange[]>();
  readonly #guestReads = new WeakMap<Resumption, GuestReads>();
  /** The sequence numbers of the transaction's first read, and of its last read of each table under a lock. */
  #firstReadAt = Infinity;
  readonly #lastReadAt = new Map<string, number>();
  /** True once the transaction has called a function or a procedure, which may have written any table. */
  #mayHaveHiddenWrites = false;

  constructor(
    private readonly transaction: OpenTransaction,
    private readonly guard: GuardPort,
  ) {}

  noteUnobserved(resumption: Resumption): void {
    this.#readsOf(resumption).mayReadUnobserved = true;
  }

  /** Records a statement of the transaction, or of one of its calls on another connection. True if rule 1 or 3 rejects it. */
  beforeOwn(statement: ObservedStatement, where: 'inside' | 'elsewhere'): boolean {
    const isInside = where === 'inside';
    if (statement.isRead) this.#noteOwnRead(statement);
    if (isInside) this.#mayHaveHiddenWrites ||= statement.callsRoutine();
    const { change } = statement;
    if (!change) return false;
    if (this.#guestChanges.size > 0) {
      // A received token comes without a lease.
      const holds = holdsOf(statement);
      const suspects = holds.length > 0 ? holds : [...this.#guestChanges.keys()];
      const lastReadAt = this.#lastReadAt.get(change.table) ?? 0;
      const isUnseen = ({ at }: GuestChange): boolean =>
        statement.hasStaleValues || (this.#firstReadAt < at && lastReadAt < at);
      if (suspects.some((hold) => this.#overwritten(change, hold).some(isUnseen))) return true;
    }
    if (isInside) {
      const rows = change.rows(); // so that a bulk insert does not keep its values in memory
      this.#ownChanges.push({ ...change, rows: () => rows });
    }
    return false;
  }

  /** True while rule 3 rejects the statement. If the transaction ends before the guest does, the guest was not one of its calls. */
  mustOutwait({ hold, resumption }: Guest, { change, hasStaleValues }: ObservedStatement): boolean {
    if (!change || !hasStaleValues || this.transaction.over) return false;
    return this.#overwritten(change, hold).some(({ by }) => by !== resumption);
  }

  /** Records a statement of a guest on another connection. True if rule 2 or 3 rejects it. */
  beforeGuest(guest: Guest, statement: ObservedStatement): boolean {
    const { hold, resumption } = guest;
    const reads = this.#readsOf(resumption);
    if (statement.isRead) this.#noteRead(reads, statement);
    const { change } = statement;
    if (!change || !holdsOf(statement).includes(hold)) return false;
    if (this.mustOutwait(guest, statement)) return true;
    if (this.#mayHaveMissed(reads, change) && this.#ownChanges.some((own) => overwrites(change, own)))
      return true;
    const changes = this.#guestChanges.get(hold) ?? [];
    changes.push({ by: resumption, change, at: nextSequenceNumber() });
    this.#guestChanges.set(hold, changes);
    return false;
  }

  /** The changes of guests that `later` overwrites. A call that has used the transaction since is no guest any more. */
  #overwritten(later: RowChange, hold: Hold): GuestChange[] {
    const { locks } = this.transaction.end;
    return (this.#guestChanges.get(hold) ?? []).filter(
      ({ by, change }) => by.unconfirmed.has(locks) && overwrites(later, change),
    );
  }

  /** A read that names a table with uncommitted writes has waited for COMMIT, so it is not an early one. */
  #mayHaveMissed({ hasRead, mayReadUnobserved, earlyTables }: GuestReads, { table }: RowChange): boolean {
    if (this.transaction.rolledBack) return false;
    if (!hasRead) return mayReadUnobserved;
    return this.#mayHaveHiddenWrites
      ? earlyTables.size > 0
      : earlyTables.has(ANY_TABLE) || earlyTables.has(table);
  }

  #noteOwnRead({ sql, leases }: ObservedStatement): void {
    const at = nextSequenceNumber();
    this.#firstReadAt = Math.min(this.#firstReadAt, at);
    if (this.#guestChanges.size === 0 || leases.every(({ over }) => over)) return;
    for (const table of tablesNamedIn(sql)) this.#lastReadAt.set(table, at);
  }

  #noteRead(reads: GuestReads, { sql, callsRoutine }: ObservedStatement): void {
    reads.hasRead = true;
    if (this.transaction.over) return;
    if (callsRoutine()) reads.earlyTables.add(ANY_TABLE);
    for (const name of tablesNamedIn(sql))
      reads.earlyTables.add(this.guard.isEntityTable(name) ? name : ANY_TABLE);
  }

  #readsOf(resumption: Resumption): GuestReads {
    const reads = this.#guestReads.get(resumption) ?? {
      hasRead: false,
      mayReadUnobserved: false,
      earlyTables: new Set(),
    };
    this.#guestReads.set(resumption, reads);
    return reads;
  }
}

function holdsOf({ write, leases }: ObservedStatement): readonly Hold[] {
  return (write?.leases ?? leases).map(({ hold }) => hold);
}
