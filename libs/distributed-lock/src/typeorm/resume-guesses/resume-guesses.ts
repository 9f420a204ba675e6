// The guesses for one DataSource. The guard creates it unless `resume` is `explicit`, and reports its calls and
// statements to it.

import type { Candidate, Hold } from '../../core/index.js';
import type { ClassifiedSql } from '../../sql/index.js';
import { takeOnGuess } from './admission.js';
import { ContextTransactions } from './context-transactions.js';
import type { GuardPort, OpenTransaction } from './guard-port.js';
import type { LostUpdates } from './lost-updates.js';
import { tablesNamedIn } from './table-names.js';
import { watch } from './watched-transaction.js';

export class ResumeGuesses {
  readonly context: ContextTransactions;
  readonly take = takeOnGuess;

  constructor(private readonly guard: GuardPort) {
    this.context = new ContextTransactions(guard);
  }

  /**
   * The transaction that a call seems to run in, and the enclosing ones that retained a lock before that began. The async context also
   * shows transactions that were merely started side by side.
   */
  candidates(
    passed: OpenTransaction | undefined,
    current: OpenTransaction | undefined,
  ): readonly Candidate[] {
    const around = this.context.around();
    const own = passed ?? current ?? around[0];
    if (!own) return [];
    const enclosing = around.filter(({ end }) => end.locks.since < own.begunAt);
    return [own, ...enclosing].map((one) => ({
      locks: one.end.locks,
      evidence: one === passed ? 'passed' : 'provisional',
    }));
  }

  /** `transaction` retains a lock of the current call. @param isGuarded true if it has guarded writes */
  noteRetaining(transaction: OpenTransaction, isGuarded: boolean): void {
    const isFound = this.context.noteRetaining(transaction) || (isGuarded && transaction.isPassed);
    const watched = watch(transaction, this.guard);
    if (this.guard.enclosing().includes(transaction)) watched.identification = 'by-context';
    else watched.identification = isFound ? 'indirectly' : 'unidentified';
  }

  /** A provisional call has sent a statement in `transaction`. */
  noteConfirmed(transaction: OpenTransaction): void {
    watch(transaction, this.guard).guess = 'confirmed';
  }

  /** True if the text of `sql` shows that it uses one of `tables`. */
  namesAny(sql: ClassifiedSql, tables: ReadonlySet<string>): boolean {
    return [...tablesNamedIn(sql)].some((table) => tables.has(table));
  }

  /** Calls `giveUp` when another call of `transaction` cannot wait for the lock any longer. Returns the function that unsubscribes. */
  onDemand(transaction: OpenTransaction, hold: Hold, giveUp: () => void): () => void {
    return watch(transaction, this.guard).onDemand(hold, giveUp);
  }

  /** The check that keeps a call that resumes a lock of `transaction` on a guess from overwriting its changes. */
  lostUpdatesOf(transaction: OpenTransaction): LostUpdates {
    return watch(transaction, this.guard).lostUpdates;
  }
}
