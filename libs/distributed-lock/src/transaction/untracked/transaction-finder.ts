// The port through which `UntrackedTransactions` finds the transactions of database libraries. handles.ts
// implements it, and the main entry point connects the two.

/** A transaction that no fence is known to track. It is open, or may be. */
export interface FoundTransaction {
  readonly library: string;
  /** Whether the caller's transaction is open: its library shows that, or the caller passes it for use. */
  readonly isProven: boolean;
  /** The object that all views and savepoints of this transaction share, as far as they show one. */
  readonly root: object;
  /** True if it may be the short transaction in which another caller flushes a shared unit of work. */
  readonly mayBeFlush?: boolean;
  /** True if it may be a view or savepoint of a tracked transaction, which its library does not show. */
  readonly hidesRoot?: boolean;
  /** True if the database aborts the second of two transactions that write one document, so that no update is lost. */
  readonly abortsOnConflict?: boolean;
  /** What a warning adds for this library. */
  readonly advice?: string | undefined;
}

/** Adds to `found` the untracked transactions that `value` is or carries. */
export type TransactionFinder = (value: unknown, found: FoundTransaction[]) => void;

let finder: TransactionFinder | undefined;

export function useTransactionFinder(given: TransactionFinder): void {
  finder = given;
}

export const collectTransactions: TransactionFinder = (value, found) => finder?.(value, found);
