// What the guard knows about one transaction of a DataSource, beyond the shared rules. `Transactions` creates it and
// drives its transitions.

import type { QueryRunner } from 'typeorm';

import type { FencedOutError, Lease, LocksTogether } from '../../../core/index.js';
import { driverCode } from '../../../sql/index.js';
import { type SessionEndedError, Transaction } from '../../../sql/transaction/index.js';
import type { PipelinedTransaction } from './pipelined-transaction.js';

export type Isolation = NonNullable<Parameters<QueryRunner['startTransaction']>[0]>;

/** `complete`: the call is done, so COMMIT may come. `ending`: COMMIT or ROLLBACK was issued, and has no response yet. */
type RecordStage = 'open' | 'complete' | 'ending' | 'committed' | 'rolled back';

/** What the session shows of the transaction's locks. See `TransactionOwners`. */
interface SessionMark {
  /** False while the session does not show all of `owners`. */
  isCurrent: boolean;
  /**
   * The list that was last added to `owners`. Under many keys, each statement has the same list, so it is added only
   * once.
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

/** See `NewRows`. */
export interface NewRow {
  readonly table: string;
  readonly primaryKey: readonly string[];
  /** The key of its lock. */
  readonly key: string | null;
  readonly insertedAt: number;
}

export class GuardedTransaction extends Transaction {
  /**
   * The rejection after which it must not commit, even if user code has caught the error. In contrast, `failure` means
   * that it has already rolled back.
   */
  rejection: FencedOutError | undefined;
  /** The guard's own rollback, after the loss of a lock. Never rejects. */
  aborting: Promise<unknown> | undefined;

  // Who uses it

  /** True when `save()` or the like has begun it only for its own statements. */
  implicit = false;
  /** True when its manager was passed to a locked call. */
  isPassed = false;
  /** True once a concurrent job was seen to have this transaction in its async context. */
  isLeaked = false;
  /** Set when it belongs to a transactional idempotent call. All writes of that call have to go into it. */
  recordStage: RecordStage | undefined;

  // Its locks

  /** The locks of its writes, and those that pin a fence. It commits only while all of them are held. */
  readonly leases = new Set<Lease>();
  /** The list that was last added to `leases`, kept so that the same list is not added for each statement. */
  lastNeeded: readonly Lease[] | undefined;
  readonly mark: SessionMark = { isCurrent: true };
  /** True when it keeps a fence from being raised. */
  isPinned = false;
  /** Set on PostgreSQL if it was begun to claim a record or a marker. */
  pipeline: PipelinedTransaction | undefined;
  /** PostgreSQL's response to the statement that ended it. For the COMMIT of a failed transaction, that is `ROLLBACK`. */
  endTag: unknown;
  /** The multi-key locks whose fences it has share-locked. */
  checkedLocks: Set<LocksTogether | undefined> | undefined;

  // Its data

  /** The rows that it has inserted, by row id. */
  newRows: Map<string, NewRow> | undefined;

  // Its idle limit

  /** The server may end it after this long without a statement. `IdleLimits` also looks at the locks. */
  maxIdleMs = Infinity;
  heartbeatMs = Infinity;
  isWatched = false;

  /**
   * @param heldAtBegin the locks that the call chain showed at BEGIN. A queue may have started it, so they may be another caller's
   * @param isolation as BEGIN requested it. Undefined: the default of the database, or a BEGIN in SQL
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

  /** A write was fenced out. From now on it does not commit. */
  reject(error: FencedOutError): void {
    this.rejection ??= error;
  }

  /** One of its statements has failed. After a rollback by the server, later ones would commit one by one, so they are rejected. */
  noteFailure(error: unknown): void {
    if (UNDOES_ALL.test(driverCode(error))) this.fail(error);
  }

  override sessionEnded(error: SessionEndedError): void {
    if (!this.isObserved) super.sessionEnded(error);
  }
}

/** With these errors MySQL rolls the transaction back. PostgreSQL rejects later statements itself, and SQLite never does this. */
const UNDOES_ALL = /^ER_(?:LOCK_DEADLOCK|CHECKREAD)$/;
