// What the guard knows about one transaction of a DataSource, beyond the shared rules. `Transactions` creates it and
// drives its transitions.

import type { QueryRunner } from 'typeorm';

import type { FencedOutError, Lease, LocksTogether } from '../../../core/index.js';
import { driverCode } from '../../../sql/index.js';
import { type SessionEndedError, Transaction } from '../../../sql/transaction/index.js';
import type { PipelinedTransaction } from './pipelined-transaction.js';

export type Isolation = NonNullable<Parameters<QueryRunner['startTransaction']>[0]>;

/**
 * The progress of a transactional idempotent call's transaction. `complete`: the call is done, so COMMIT is allowed.
 * `ending`: COMMIT or ROLLBACK was issued, and has no response yet.
 */
type RecordStage = 'open' | 'complete' | 'ending' | 'committed' | 'rolled back';

/**
 * The state of the mark in the PostgreSQL session's `application_name`, which names the transaction's locks. See
 * `TransactionOwners`.
 */
interface SessionMark {
  /** False while the mark does not yet name all of the transaction's `owners`. */
  isCurrent: boolean;
  /**
   * The list of leases that was last added to `owners`. Under a multi-key lock each statement has the same list, so it
   * is added only once.
   */
  lastTracked?: readonly Lease[];
  /** How many of `leases` have been added to `owners`. */
  trackedWrites?: number;
  /** The `application_name` that the last mark was appended to. */
  assumedName?: string;
  /** The name that the session really had before the last mark, from the server's response. */
  replaced?: { readonly name: string; readonly hadMark: boolean } | undefined;
  /** True if something removes the mark between statements, such as a tracing agent that sets `application_name`. */
  isOverwritten?: boolean;
}

/** A row that the transaction has inserted, and may therefore write without its lock. See `NewRows`. */
export interface NewRow {
  readonly table: string;
  readonly primaryKey: readonly string[];
  /** The key of the lock that protects the row. */
  readonly key: string | null;
  readonly insertedAt: number;
}

export class GuardedTransaction extends Transaction {
  /**
   * Set once a write was rejected as stale. The transaction must then not commit, even if user code has caught the
   * error. In contrast, `failure` means that it has already rolled back.
   */
  rejection: FencedOutError | undefined;
  /** The guard's own rollback, after the loss of a lock. Never rejects. */
  aborting: Promise<unknown> | undefined;

  // Who uses the transaction

  /** True if TypeORM has begun the transaction only for the statements of one `save()` or similar call. */
  implicit = false;
  /** True if the transaction's manager was passed to a locked call. */
  isPassed = false;
  /** True once a concurrent job was seen to have this transaction in its async context. */
  isLeaked = false;
  /** Set if the transaction belongs to a transactional idempotent call. All writes of that call must go into it. */
  recordStage: RecordStage | undefined;

  // Locks

  /**
   * The locks that the transaction has written under, or whose fence row it has locked. It commits only while all
   * of them are held.
   */
  readonly leases = new Set<Lease>();
  /** The list that was last added to `leases`, kept so that the same list is not added for each statement. */
  lastNeeded: readonly Lease[] | undefined;
  readonly mark: SessionMark = { isCurrent: true };
  /** True if the transaction has locked a fence row, so that no new owner can start until it ends. */
  isPinned = false;
  /**
   * Sends several statements per round trip. Set on PostgreSQL if the transaction was begun to claim an idempotency
   * record or a marker.
   */
  pipeline: PipelinedTransaction | undefined;
  /**
   * PostgreSQL's command tag for the statement that ended the transaction. It is `ROLLBACK` for the COMMIT of a failed
   * transaction.
   */
  endTag: unknown;
  /** The multi-key locks whose fence rows the transaction has already checked and share-locked. */
  checkedLocks: Set<LocksTogether | undefined> | undefined;

  // Data

  /** The rows that the transaction has inserted, by row id. */
  newRows: Map<string, NewRow> | undefined;

  // Idle limit

  /**
   * The server may end the transaction after this long without a statement. `IdleLimits` shortens the limit if its
   * locks require that.
   */
  maxIdleMs = Infinity;
  heartbeatMs = Infinity;
  isWatched = false;

  /**
   * @param heldAtBegin the locks in the async context at BEGIN. If a queue started the transaction, they may be another
   * caller's
   *
   * @param isolation the level that BEGIN requested. Undefined for the database's default, or a BEGIN in raw SQL
   *
   * @param isObserved true in observing mode
   */
  constructor(
    readonly runner: QueryRunner,
    readonly heldAtBegin: ReadonlySet<Lease>,
    readonly isolation: Isolation | undefined,
    private readonly isObserved: boolean,
  ) {
    super();
  }

  /** Notes that a write was rejected as stale, so that the transaction can no longer commit. */
  reject(error: FencedOutError): void {
    this.rejection ??= error;
  }

  /**
   * Notes a failed statement. If its error means that the server has rolled the transaction back, later statements are
   * rejected, because they would autocommit.
   */
  noteFailure(error: unknown): void {
    if (UNDOES_ALL.test(driverCode(error))) this.fail(error);
  }

  override sessionEnded(error: SessionEndedError): void {
    if (!this.isObserved) super.sessionEnded(error);
  }
}

/** With these errors MySQL rolls the transaction back. PostgreSQL rejects later statements itself, and SQLite never does this. */
const UNDOES_ALL = /^ER_(?:LOCK_DEADLOCK|CHECKREAD)$/;
