// One database transaction, and the rules that tie locks and idempotency records to its end. It knows no ORM: the
// TypeORM guard and `FencedDatabase` extend it, and report what they send. See ADR 37.
//
//   beginning → open → committing   → committed | unknown
//                 ↓        ↓ the server rejects COMMIT
//                 └→ rolling-back   → rolled-back

import { type Hold, type Lease, markOutcomeUnknown, nextSequenceNumber } from '../../core/index.js';
import { isCommitRejection, isQueryTimeout, isServerRejection, type SessionEndedError } from './errors.js';
import type { RetainedLocks } from './retained-locks.js';
import type { Statement } from './statement.js';
import { TransactionEnd, type TransactionOutcome } from './transaction-end.js';

const ABANDONED = Symbol('abandoned');

export type TransactionState = 'beginning' | 'open' | 'committing' | 'rolling-back' | TransactionOutcome;

/**
 * The timing of a transaction's statements, which shows whether the idle limit has ended its session. It is recorded
 * only while an idle limit applies.
 */
export interface Activity {
  limitMs: number;
  sentAtMs: number;
  /**
   * The idle time before the last statement. A process that wakes up from a pause sends a statement before it notices
   * that the server has closed the connection. Only this value then still shows that the idle limit was exceeded.
   */
  pauseMs: number;
}

/** After the database session has ended, the work gets this long to return by itself before it is abandoned. */
const UNWIND_MS = 250;

export class Transaction {
  /**
   * When the transaction began. Like all points in time in this class, it is a value of the counter
   * `nextSequenceNumber()`. It is compared with a lock's `takenAt`, to tell which came first.
   */
  begunAt = nextSequenceNumber();
  /** When the server responded to BEGIN. */
  confirmedAt = Infinity;
  readonly end = new TransactionEnd(this);
  /** The first reason why the transaction must not commit. */
  failure: { readonly error: unknown } | undefined;
  /** Set if the database session ended before COMMIT was sent. */
  sessionError: SessionEndedError | undefined;
  /**
   * When a transactional idempotent call began to use this transaction, or 0 if none has. If set, a lost response to
   * COMMIT does not count as a crash, because the call's record shows whether the transaction has committed.
   */
  recordSince = 0;
  activity: Activity | undefined;
  /** True if the response to COMMIT has proven that the transaction was rolled back. */
  isCommitRejected = false;
  /** True if the ORM and the server may disagree on which savepoints exist. The transaction has then failed. */
  hasSavepointInDoubt = false;

  /** The locks that the transaction's statements ran under. */
  readonly heldLeases = new Set<Lease>();
  /** The locks that were acquired after BEGIN, and stay held until the transaction ends. */
  readonly retained = new Set<Lease>();
  /** The locks that it began under and retains, if it needs no lock of its own. */
  inheritedLocks: RetainedLocks | undefined;
  /** True if it was passed to a locked call. */
  isPassed = false;
  /**
   * For each retained lock, the point in time (a sequence number) from which reads are up to date. Before it, another
   * connection may still have written under that lock.
   */
  readonly freshSince = new Map<Hold, number>();
  /**
   * True if all reads of the transaction see one snapshot, as under REPEATABLE READ. Undefined while that is not known.
   */
  oneSnapshot: boolean | undefined;
  /** When the transaction sent its first statement that takes a snapshot. */
  snapshotAt: number | undefined;

  #state: TransactionState = 'beginning';
  #onAbandon: (() => void)[] | undefined;
  #isAbandoned = false;
  /**
   * True if we stopped waiting for the transaction's work after its database session ended, and a locked call inside it
   * was still running. `unlessSessionEnds()` then throws with the outcome `unknown`, even if the work has returned
   * since.
   */
  #hasTerminatedCall = false;

  get state(): TransactionState {
    return this.#state;
  }

  /** False until the server has responded to BEGIN. Code that starts before that runs outside the transaction. */
  get hasBegun(): boolean {
    return this.confirmedAt !== Infinity;
  }

  /** True until COMMIT or ROLLBACK is sent. */
  get isActive(): boolean {
    return this.#state === 'beginning' || this.#state === 'open';
  }

  get over(): boolean {
    return this.#state === 'committed' || this.#state === 'rolled-back' || this.#state === 'unknown';
  }

  get rolledBack(): boolean {
    return this.#state === 'rolled-back';
  }

  // State transitions

  confirmBegin(): void {
    if (!this.hasBegun) this.confirmedAt = nextSequenceNumber();
    if (this.#state === 'beginning') this.#state = 'open';
  }

  /** Marks the transaction as failed, so that it must not commit. The first error is kept. */
  fail(error: unknown): void {
    this.failure ??= { error };
  }

  statementFailed(statement: Statement, error: unknown): void {
    this.end.afterFailure(statement);
    if (statement.savepoints.length > 0 && isQueryTimeout(error)) this.doubtSavepoint(error);
  }

  /** Nobody knows which writes a COMMIT would keep. So the transaction fails, even if the application catches `error`. */
  doubtSavepoint(error: unknown): void {
    this.hasSavepointInDoubt = true;
    this.fail(error);
  }

  /**
   * Notes that COMMIT or ROLLBACK is about to be sent. Only the first call changes the state: if a COMMIT got no
   * response, a later ROLLBACK does not prove that nothing was committed.
   */
  requestEnd(control: 'commit' | 'rollback'): void {
    if (this.isActive) this.#state = control === 'commit' ? 'committing' : 'rolling-back';
  }

  /**
   * Notes that COMMIT has failed with `error`. Unless the server has rejected the COMMIT, it may have been executed,
   * which counts as a crash of the enclosing idempotent calls.
   *
   * @param code the server's error code, if the error's `code` holds the driver's own code instead
   */
  commitFailed(error: unknown, code?: string): void {
    if (this.#state !== 'committing') return;
    this.isCommitRejected = isCommitRejection(error, code);
    if (isServerRejection(error, code)) this.#state = 'rolling-back';
    else if (!this.recordSince) markOutcomeUnknown(error);
  }

  /**
   * Notes that the session has ended, so the server has rolled the transaction back, and frees its locks and records.
   * Ignored once COMMIT or ROLLBACK was sent: the response to that statement decides.
   */
  sessionEnded(error: SessionEndedError): void {
    if (!this.isActive || this.sessionError) return;
    this.sessionError = error;
    this.fail(error);
    this.end.reach(this.#outcomeOfRollback());
    setTimeout(() => this.#abandonWork(), UNWIND_MS);
  }

  /**
   * Stops waiting for the transaction's work, because its database session has ended. Each retained lock whose call is
   * still running is marked as lost.
   */
  #abandonWork(): void {
    this.#isAbandoned = true;
    for (const listener of this.#onAbandon?.splice(0) ?? []) listener();
    for (const { hold, inUse } of this.retained) {
      if (!inUse) continue;
      this.#hasTerminatedCall = true;
      hold.lose('session-ended');
      hold.terminate();
    }
  }

  /**
   * Ends the transaction: settles the idempotency records and releases the locks that wait for its end. If `outcome` is
   * omitted, the transaction counts as rolled back, or as unknown if COMMIT was sent and not confirmed.
   */
  finish(outcome?: TransactionOutcome): void {
    if (this.over) return;
    // The server responded to COMMIT with ROLLBACK.
    if (this.#state === 'committing' && outcome === 'rolled-back') this.isCommitRejected = true;
    this.#state = outcome ?? (this.#state === 'committing' ? 'unknown' : 'rolled-back');
    this.end.reach(!outcome && this.rolledBack ? this.#outcomeOfRollback() : this.#state);
  }

  /**
   * The outcome to report after a rollback. It is `unknown` if one of the transaction's locks was lost. The `onCrash`
   * option then applies to the idempotent calls in the transaction, as it does when such a call loses a lock of its
   * own.
   */
  #outcomeOfRollback(): TransactionOutcome {
    return [...this.heldLeases].some(({ state }) => state.kind === 'lease-lost') ? 'unknown' : 'rolled-back';
  }

  // The database session

  /** Records that the transaction sends a statement now, under this idle limit. */
  noteActivity(limitMs: number): void {
    const sentAtMs = performance.now();
    const known = (this.activity ??= { limitMs, sentAtMs, pauseMs: 0 });
    known.limitMs = Math.min(known.limitMs, limitMs);
    known.pauseMs = sentAtMs - known.sentAtMs;
    known.sentAtMs = sentAtMs;
  }

  /**
   * Settles as `work` does, but stops waiting once the database session has ended. Work that is still running then may
   * have effects outside the transaction, so the error has the outcome `unknown`, which counts as a crash.
   *
   * @throws {SessionEndedError}
   */
  async unlessSessionEnds<T>(work: Promise<T>): Promise<T> {
    const result = await new Promise<T | typeof ABANDONED>((resolve, reject) => {
      if (this.#isAbandoned) setImmediate(() => resolve(ABANDONED));
      else (this.#onAbandon ??= []).push(() => resolve(ABANDONED));
      // A stack trace continues only through `resolve` itself: see core/runtime/stack-traces.ts.
      work.then(resolve, reject);
    });
    if (result !== ABANDONED && !this.#hasTerminatedCall) return result;
    throw markOutcomeUnknown(this.sessionError as SessionEndedError);
  }

  // Locks that are acquired inside the transaction

  /** Records when the transaction takes its snapshot. Called before each statement that takes one. */
  noteRead(): void {
    this.snapshotAt ??= nextSequenceNumber();
  }

  /**
   * @internal True if this transaction began before the lock was acquired or resumed. Unless the transaction retains
   * such a lock, the lock is released before COMMIT.
   */
  isOuterOf({ hold, over }: Lease): boolean {
    return (
      this.begunAt < (hold.resumption?.at ?? hold.takenAt) &&
      this.end.at === Infinity &&
      (!over || hold.retainedBy?.has(this.end.locks) === true)
    );
  }

  /**
   * Keeps the lock held until the transaction ends. That also proves that a provisional call belongs to it.
   *
   * @param fencedAt the sequence number since which earlier owners can no longer write
   */
  retain(lease: Lease, fencedAt: number): void {
    const { hold } = lease;
    this.freshSince.getOrInsert(hold, Math.max(fencedAt, hold.resumption?.at ?? 0));
    this.retained.add(lease);
    hold.resumption?.unconfirmed.delete(this.end.locks);
    this.end.locks.retain(hold);
  }

  /**
   * True if the transaction's snapshot is older than this retained lock, so its reads may miss the writes of the
   * previous owner.
   */
  async hasSnapshotBefore(lease: Lease, probe: SnapshotProbe): Promise<boolean> {
    if (!this.hasReadBefore(lease)) return false;
    return this.hasOneSnapshot(probe);
  }

  /** @internal True if the transaction's first read came before this retained lock. */
  hasReadBefore({ hold }: Lease): boolean {
    return (this.snapshotAt ?? Infinity) <= (this.freshSince.get(hold) ?? 0);
  }

  /** Whether the isolation level gives all reads one snapshot. */
  async hasOneSnapshot(probe: SnapshotProbe): Promise<boolean> {
    return probe !== undefined && (this.oneSnapshot ??= await probe());
  }
}

/**
 * Asks the server, inside the transaction, whether all its reads see one snapshot. Undefined for a database on which no
 * other connection writes during a transaction.
 */
export type SnapshotProbe = (() => Promise<boolean>) | undefined;
