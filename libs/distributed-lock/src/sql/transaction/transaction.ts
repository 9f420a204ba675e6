// One database transaction, and the rules that tie locks and idempotency records to its end. It knows no ORM: the
// TypeORM guard and `FencedDatabase` extend it, and report what they send. See ADR 37.
//
//   beginning → open → committing   → committed | unknown
//                 ↓        ↓ the server rejects COMMIT
//                 └→ rolling-back   → rolled-back

import {
  type Hold,
  type Lease,
  markOutcomeUnknown,
  nextSequenceNumber,
  type TransactionOutcome,
} from '../../core/index.js';
import type { Dialect } from '../index.js';
import { isCommitRejection, isServerRejection, type SessionEndedError } from './errors.js';
import { TransactionEnd } from './transaction-end.js';

export type TransactionState = 'beginning' | 'open' | 'committing' | 'rolling-back' | TransactionOutcome;

/** When a transaction sent statements. It is recorded only while an idle limit applies. */
export interface Activity {
  limitMs: number;
  sentAtMs: number;
  /** The pause before the last statement. A process that wakes up sends one before it notices the closed connection. */
  pauseMs: number;
}

/** After its session has ended, work whose statement has failed gets this long to return by itself. */
const UNWIND_MS = 250;

export class Transaction {
  /** Compared with `takenAt` of a lock, to tell which came first. All such points in time come from `nextSequenceNumber()`. */
  begunAt = nextSequenceNumber();
  /** When the server responded to BEGIN. */
  confirmedAt = Infinity;
  readonly end = new TransactionEnd();
  /** The first reason why it must not commit. */
  failure: { readonly error: unknown } | undefined;
  /** Set if its session ended before COMMIT was sent. */
  sessionError: SessionEndedError | undefined;
  /** When a transactional idempotent call took it, or 0. The record of that call shows whether it has committed. */
  recordSince = 0;
  activity: Activity | undefined;
  /** True if the response to its COMMIT has proven that it was rolled back. */
  isCommitRejected = false;

  /** The locks that its statements ran under. */
  readonly owners = new Set<Lease>();
  /** The locks that were acquired after BEGIN, and last until its end. */
  readonly retained = new Set<Lease>();
  /** For each retained lock, the sequence number until which another connection may have written under it. */
  readonly freshSince = new Map<Hold, number>();
  /** True when all its reads show the data of one point in time. Undefined while that is not known. */
  oneSnapshot: boolean | undefined;
  /** When it sent its first statement that takes a snapshot. */
  snapshotAt: number | undefined;

  #state: TransactionState = 'beginning';
  #onAbandon: (() => void)[] | undefined;
  #isAbandoned = false;
  /** True if a locked call still ran when its work was abandoned. That is a crash, even if the work has returned since. */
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

  // Transitions

  confirmBegin(): void {
    if (!this.hasBegun) this.confirmedAt = nextSequenceNumber();
    if (this.#state === 'beginning') this.#state = 'open';
  }

  /** From now on it must not commit. */
  fail(error: unknown): void {
    this.failure ??= { error };
  }

  /** COMMIT or ROLLBACK is about to be sent. A ROLLBACK after an unconfirmed COMMIT proves nothing, so the first one counts. */
  requestEnd(control: 'commit' | 'rollback'): void {
    if (this.isActive) this.#state = control === 'commit' ? 'committing' : 'rolling-back';
  }

  /**
   * COMMIT has failed with `error`. Unless the server has rejected it, it may have been carried out. That counts as a crash of the
   * idempotent calls around the caller.
   *
   * @param code the server's error code, if the driver's `code` is another one
   */
  commitFailed(error: unknown, code?: string): void {
    if (this.#state !== 'committing') return;
    this.isCommitRejected = isCommitRejection(error, code);
    if (isServerRejection(error, code)) this.#state = 'rolling-back';
    else if (!this.recordSince) markOutcomeUnknown(error);
  }

  /** The server has rolled it back, so its locks and records are freed. Once it is ending, the response to that statement decides. */
  sessionEnded(error: SessionEndedError): void {
    if (!this.isActive || this.sessionError) return;
    this.sessionError = error;
    this.fail(error);
    this.end.reach(this.#outcomeOfRollback());
    setTimeout(() => this.#abandonWork(), UNWIND_MS);
  }

  /** Stops waiting for the work. Locked calls that have used this transaction and still run lose their locks. */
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

  /** Settles the records and releases the locks that wait for it. Without `outcome`, it has rolled back unless a COMMIT is unconfirmed. */
  finish(outcome?: TransactionOutcome): void {
    if (this.over) return;
    if (this.#state === 'committing' && outcome === 'rolled-back') this.isCommitRejected = true; // the response was ROLLBACK
    this.#state = outcome ?? (this.#state === 'committing' ? 'unknown' : 'rolled-back');
    this.end.reach(!outcome && this.rolledBack ? this.#outcomeOfRollback() : this.#state);
  }

  /** After a lost lock, `onCrash` decides about idempotent calls, as it does when they lose the lock themselves. */
  #outcomeOfRollback(): TransactionOutcome {
    return [...this.owners].some(({ state }) => state.kind === 'lease-lost') ? 'unknown' : 'rolled-back';
  }

  // Its session

  /** Called when it sends a statement under this idle limit. */
  noteActivity(limitMs: number): void {
    const sentAtMs = performance.now();
    const known = (this.activity ??= { limitMs, sentAtMs, pauseMs: 0 });
    known.limitMs = Math.min(known.limitMs, limitMs);
    known.pauseMs = sentAtMs - known.sentAtMs;
    known.sentAtMs = sentAtMs;
  }

  /**
   * Settles as `work` does, but does not wait for it once the session has ended. Work that still runs may have effects elsewhere, so that
   * counts as a crash.
   *
   * @throws {SessionEndedError}
   */
  async unlessSessionEnds<T>(work: Promise<T>): Promise<T> {
    const result = await new Promise<{ readonly value: T } | undefined>((resolve, reject) => {
      if (this.#isAbandoned) setImmediate(() => resolve(undefined));
      else (this.#onAbandon ??= []).push(() => resolve(undefined));
      work.then((value) => resolve({ value }), reject);
    });
    if (result && !this.#hasTerminatedCall) return result.value;
    throw markOutcomeUnknown(this.sessionError as SessionEndedError);
  }

  // Locks that are acquired inside it

  /** Called before each statement that takes a snapshot. */
  noteRead(): void {
    this.snapshotAt ??= nextSequenceNumber();
  }

  /** True if it began before the lock was acquired or resumed, so that the lock would be released before COMMIT. */
  isOuterOf({ hold, over }: Lease): boolean {
    return (
      this.begunAt < (hold.resumption?.at ?? hold.takenAt) &&
      this.end.at === Infinity &&
      (!over || hold.retainedBy?.has(this.end.locks) === true)
    );
  }

  /** Defers the release of the lock until its end. @param fencedAt since when earlier owners cannot write any more */
  retain(lease: Lease, fencedAt: number): void {
    const { hold } = lease;
    if (!this.freshSince.has(hold)) this.freshSince.set(hold, Math.max(fencedAt, hold.resumption?.at ?? 0));
    this.retained.add(lease);
    this.end.locks.retain(hold);
  }

  /** True if its reads may miss what the previous owner of a retained lock has written. */
  async hasSnapshotBefore({ hold }: Lease, server: Server): Promise<boolean> {
    if ((this.snapshotAt ?? Infinity) > (this.freshSince.get(hold) ?? 0)) return false;
    return this.hasOneSnapshot(server);
  }

  /** The level may be a default of the server, the user or the session. On SQLite no other connection writes during a transaction. */
  async hasOneSnapshot({ dialect, query }: Server): Promise<boolean> {
    if (dialect === 'sqlite') return false;
    if (this.oneSnapshot !== undefined) return this.oneSnapshot;
    const [row] = (await query(
      dialect === 'postgres'
        ? `SELECT current_setting('transaction_isolation') AS "Value"`
        : "SHOW SESSION VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation')",
    )) as readonly { readonly Value?: unknown }[];
    return (this.oneSnapshot = !/^read/i.test(String(row?.Value)));
  }
}

/** Sends a statement of our own in the transaction, and resolves with its rows. */
export interface Server {
  readonly dialect: Dialect;
  readonly query: (sql: string) => Promise<unknown>;
}
