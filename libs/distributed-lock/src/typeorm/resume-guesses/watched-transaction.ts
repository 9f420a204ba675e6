// What the guesses know about one transaction that retains a lock. `ResumeGuesses` updates it, and `admission.ts` reads
// it.

import type { Hold } from '../../core/index.js';
import type { GuardPort, OpenTransaction } from './guard-port.js';
import { LostUpdates } from './lost-updates.js';

/** By `RetainedLocks`. All DataSources share it, because the transactions of several may retain one lock. */
const watched = new WeakMap<object, WatchedTransaction>();

/** Undefined if the transaction retains no lock, or its DataSource resumes explicitly. */
export function watchedBy(locks: object): WatchedTransaction | undefined {
  return watched.get(locks);
}

export function watch(transaction: OpenTransaction, guard: GuardPort): WatchedTransaction {
  const { locks } = transaction.end;
  const known = watched.get(locks) ?? new WatchedTransaction(transaction, guard);
  watched.set(locks, known);
  return known;
}

/**
 * How later calls can tell that they belong to the transaction, judged by its latest locked call:
 *
 * - `by-context`: that call ran in the async context of its BEGIN.
 * - `indirectly`: by a connected query runner, the HTTP request, or a manager that is passed on.
 * - `unidentified`: nothing shows which calls belong to it.
 */
export type Identification = 'by-context' | 'indirectly' | 'unidentified';

export class WatchedTransaction {
  identification: Identification = 'indirectly';
  /** `confirmed` once a call without its manager has turned out to be its own. It never changes back. */
  guess: 'unconfirmed' | 'confirmed' = 'unconfirmed';
  readonly lostUpdates: LostUpdates;
  /** The calls that cannot wait any longer for a lock. */
  readonly #demands = new Set<{ readonly qualifiedKey: string }>();
  /** The statements of provisional calls that wait for the end of the transaction, with the key of their lock. */
  readonly #blocked = new Map<() => void, string>();

  constructor(
    readonly transaction: OpenTransaction,
    readonly guard: GuardPort,
  ) {
    this.lostUpdates = new LostUpdates(transaction, guard);
  }

  /** Ends the wait of a provisional call that has the lock, now or later. Returns the function that withdraws the demand. */
  demand(qualifiedKey: string): () => void {
    const demand = { qualifiedKey };
    this.#demands.add(demand);
    for (const [giveUp, key] of this.#blocked) if (key === qualifiedKey) giveUp();
    return () => void this.#demands.delete(demand);
  }

  /** Returns the function that ends the subscription. */
  onDemand({ qualifiedKey }: Hold, giveUp: () => void): () => void {
    this.#blocked.set(giveUp, qualifiedKey);
    if ([...this.#demands].some((demand) => demand.qualifiedKey === qualifiedKey)) giveUp();
    return () => void this.#blocked.delete(giveUp);
  }
}
