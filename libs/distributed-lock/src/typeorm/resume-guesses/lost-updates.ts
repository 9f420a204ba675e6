// A provisional call, which has resumed a lock on a guess, shares one fencing token with the transaction. So the fence cannot stop one
// from overwriting the other. `WatchedTransaction` owns this check, which covers fenced rows:
//
// A provisional call must not overwrite a change of the transaction, if one of its reads may have missed that change.
//
// The opposite order passes. A transaction that overwrites the change of a provisional call may have made that call itself, and a
// correct program then sends the same statements. The provisional call gets the warning of `guess-warnings.ts`.

import type { Hold } from '../../core/index.js';
import type { GuardPort, ObservedStatement, OpenTransaction } from './guard-port.js';
import { overwrites, type RowChange } from './row-changes.js';
import { tablesNamedIn } from './table-names.js';

type Resumption = NonNullable<Hold['resumption']>;

/** What one provisional call has read on other connections. */
interface ProvisionalReads {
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
  readonly #provisionalReads = new WeakMap<Resumption, ProvisionalReads>();
  /** True once the transaction has called a function or a procedure, which may have written any table. */
  #mayHaveHiddenWrites = false;

  constructor(
    private readonly transaction: OpenTransaction,
    private readonly guard: GuardPort,
  ) {}

  noteUnobserved(resumption: Resumption): void {
    this.#readsOf(resumption).mayReadUnobserved = true;
  }

  /** Records a statement of the transaction. */
  noteOwn({ callsRoutine, change }: ObservedStatement): void {
    this.#mayHaveHiddenWrites ||= callsRoutine();
    if (change) this.#ownChanges.push(change);
  }

  /** Records a statement of a provisional call on another connection. True if it must be rejected. */
  beforeProvisional(hold: Hold, resumption: Resumption, statement: ObservedStatement): boolean {
    const reads = this.#readsOf(resumption);
    if (statement.isRead) this.#noteRead(reads, statement);
    const { change, write, leases } = statement;
    if (!change || !(write?.leases ?? leases).some((lease) => lease.hold === hold)) return false;
    return this.#mayHaveMissed(reads, change) && this.#ownChanges.some((own) => overwrites(change, own));
  }

  /** A read that names a table with uncommitted writes has waited for COMMIT, so it is not an early one. */
  #mayHaveMissed(
    { hasRead, mayReadUnobserved, earlyTables }: ProvisionalReads,
    { table }: RowChange,
  ): boolean {
    if (this.transaction.rolledBack) return false;
    if (!hasRead) return mayReadUnobserved;
    return this.#mayHaveHiddenWrites
      ? earlyTables.size > 0
      : earlyTables.has(ANY_TABLE) || earlyTables.has(table);
  }

  #noteRead(reads: ProvisionalReads, { sql, callsRoutine }: ObservedStatement): void {
    reads.hasRead = true;
    if (this.transaction.over) return;
    if (callsRoutine()) reads.earlyTables.add(ANY_TABLE);
    for (const name of tablesNamedIn(sql))
      reads.earlyTables.add(this.guard.isEntityTable(name) ? name : ANY_TABLE);
  }

  #readsOf(resumption: Resumption): ProvisionalReads {
    const reads = this.#provisionalReads.get(resumption) ?? {
      hasRead: false,
      mayReadUnobserved: false,
      earlyTables: new Set(),
    };
    this.#provisionalReads.set(resumption, reads);
    return reads;
  }
}
