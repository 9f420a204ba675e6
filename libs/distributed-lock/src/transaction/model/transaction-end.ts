// The locks and idempotency records that wait for the end of a transaction. Each `Transaction` has one
// `TransactionEnd`.

import { nextSequenceNumber } from '../../core/index.js';
import { RetainedLocks } from './retained-locks.js';
import type { Statement } from './statement.js';

/** `unknown`: COMMIT was sent and not confirmed. */
export type TransactionOutcome = 'committed' | 'rolled-back' | 'unknown';

/** Callbacks for the end of a transaction. */
export interface CommitHook {
  /** Prevents the COMMIT by throwing. */
  beforeCommit(): void;
  /** Called with the outcome. The application's COMMIT or ROLLBACK returns only after this has resolved. */
  settle(outcome: TransactionOutcome): Promise<void>;
}

export interface OuterTransaction {
  defer(hook: CommitHook): void;
}

/** Work inside a transaction. Its outcome may be known before it registers its hook. */
export class Participant implements OuterTransaction {
  hook: CommitHook | undefined;
  #outcome: TransactionOutcome | undefined;

  constructor(
    readonly since: number,
    private afterRollback: TransactionOutcome,
  ) {}

  /** If the work has certainly written in the transaction, a rollback undoes it. */
  noteWrite(isCertain: boolean): void {
    // A rollback to a savepoint has undone its earlier writes, but this one may still commit.
    if (this.#outcome) this.#outcome = this.afterRollback = 'unknown';
    else if (isCertain) this.afterRollback = 'rolled-back';
  }

  defer(hook: CommitHook): void {
    this.hook = hook;
    if (this.#outcome) void this.settle(this.#outcome);
  }

  async settle(outcome: TransactionOutcome): Promise<void> {
    this.#outcome = outcome === 'rolled-back' ? this.afterRollback : outcome;
    await this.hook?.settle(this.#outcome).catch(() => undefined); // the application must get the result of its COMMIT
  }
}

/** Everything that waits for the end of one transaction. */
export class TransactionEnd {
  readonly locks: RetainedLocks;
  /** Run synchronously at the end, before the connection returns to the pool. */
  readonly cleanups: (() => void)[] = [];
  /** Called after a rollback to a savepoint, with the sequence number of that savepoint. */
  readonly savepointListeners: ((since: number) => void)[] = [];
  /** Set while records and locks are being settled. Never rejects. */
  settling: Promise<unknown> | undefined;
  /** The sequence number at which the transaction ended. Infinity until then. */
  at = Infinity;
  readonly #participants = new Set<Participant>();
  /** The oldest first. A name may occur twice, and then means the newer one. */
  readonly #savepoints: { readonly name: string; readonly since: number }[] = [];

  constructor(transaction: object) {
    this.locks = new RetainedLocks('used', transaction);
  }

  /**
   * @param since when the work began: a rollback to an earlier savepoint undoes it
   * @param afterRollback the outcome that a rollback reports to the work
   */
  join(since: number, afterRollback: TransactionOutcome = 'rolled-back'): Participant {
    const participant = new Participant(since, afterRollback);
    this.#participants.add(participant);
    return participant;
  }

  get hasParticipants(): boolean {
    return this.#participants.size > 0;
  }

  beforeCommit(): void {
    for (const { hook } of this.#participants) hook?.beforeCommit();
  }

  /** Tracks savepoints. True if the statement has rolled back to one. */
  afterStatement({ savepoints }: Statement): boolean {
    for (const { action, name } of savepoints) {
      if (action === 'set') {
        this.#savepoints.push({ name, since: nextSequenceNumber() });
        continue;
      }
      const index = this.#savepoints.findLastIndex((savepoint) => savepoint.name === name);
      if (action === 'rollback') this.#rolledBackTo(this.#savepoints[index]?.since);
      // Both end the later savepoints. A rollback keeps its own.
      if (index >= 0) this.#savepoints.length = action === 'rollback' ? index + 1 : index;
    }
    return savepoints.some(({ action }) => action === 'rollback');
  }

  /** A text of several statements has failed at one of them, and the error does not say at which. */
  afterFailure({ mayRollBackPartly }: Statement): void {
    if (mayRollBackPartly) this.#rolledBackTo(undefined);
  }

  /** Records come first, so that the next owner of a lock finds them settled. Only the first call counts. */
  reach(outcome: TransactionOutcome): void {
    if (this.at !== Infinity) return;
    this.at = nextSequenceNumber();
    for (const cleanup of this.cleanups.splice(0)) cleanup();
    if (this.hasParticipants || !this.locks.isEmpty)
      this.settling = this.#settleSince(0, outcome).then(() => this.locks.release());
  }

  /** @param since undefined if the savepoint was not seen. Then nothing proves which work the rollback has undone */
  #rolledBackTo(since: number | undefined): void {
    for (const listener of this.savepointListeners) listener(since ?? 0);
    const settled = this.#settleSince(since ?? 0, since === undefined ? 'unknown' : 'rolled-back');
    this.settling = Promise.all([this.settling, settled]).then(() => undefined);
  }

  #settleSince(sequenceNumber: number, outcome: TransactionOutcome): Promise<unknown> {
    const ended = [...this.#participants].filter(({ since }) => since > sequenceNumber);
    for (const participant of ended) this.#participants.delete(participant);
    return Promise.all(ended.map((participant) => participant.settle(outcome)));
  }
}
