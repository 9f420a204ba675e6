/*
 * The state of one transaction of a guarded DataSource. `Transactions` creates it and drives its transitions:
 *
 *   constructor → confirmBegin() → requestEnd() → finish()
 *
 * Until then, `reject()` or `noteFailure()` may keep it from committing.
 */
import type { QueryRunner } from 'typeorm';

import {
  type FencedOutError,
  type Lease,
  type LocksTogether,
  nextMoment,
  type TransactionOutcome,
} from '../../../locks/index.js';
import { driverCode } from '../../../sql/index.js';
import { TransactionEnd } from '../transaction-end.js';

export type Isolation = NonNullable<Parameters<QueryRunner['startTransaction']>[0]>;

/** `complete`: the call is done, so COMMIT may come. `ending`: COMMIT or ROLLBACK was issued, and has no response yet. */
type RecordStage = 'open' | 'complete' | 'ending' | 'committed' | 'rolled back';

/** What the session shows of the transaction's locks. See `TransactionOwners`. */
interface SessionMark {
  /** False while the session does not show all of `owners`. */
  isCurrent: boolean;
  /** The list that was last added to `owners`. Under many keys, each statement brings the same one. */
  lastFollowed?: readonly Lease[];
  /** How many of `leases` have been added to `owners`. */
  followedWrites?: number;
  /** The `application_name` that the last mark was appended to. */
  assumedName?: string;
  /** The name that this mark has really replaced, as the server has shown it. */
  replacedName?: string | undefined;
}

/** See `IdleTimeouts`. */
export interface Activity {
  limitMs: number;
  sentAtMs: number;
  /** The pause before the last statement. A process that wakes up sends one before it notices the closed connection. */
  pauseMs: number;
}

/** See `NewRows`. */
export interface NewRow {
  readonly table: string;
  readonly primaryKey: readonly string[];
  /** The key of its lock. */
  readonly key: string | null;
  readonly insertedAt: number;
}

export class Transaction {
  // Its life cycle. All points in time come from `nextMoment()`.

  /** Compared with `takenAt` of a lock, to tell which came first. */
  begunAt = nextMoment();
  /** When the server responded to BEGIN. */
  confirmedAt = Infinity;
  /** The statement that was sent to end it. */
  ending: 'commit' | 'rollback' | undefined;
  over = false;
  rolledBack = false;
  readonly end = new TransactionEnd();
  /** After this rejection it must not commit, also when user code has caught the error. */
  doom: FencedOutError | undefined;
  /** After this error the server has rolled it back. Later statements would commit one by one, so they are rejected. */
  undoneBy: Error | undefined;
  /** The guard's own rollback, after the loss of a lock. Never rejects. */
  aborting: Promise<unknown> | undefined;

  // Who uses it

  /** True when `save()` or the like has begun it only for its own statements. */
  implicit = false;
  /** True when its manager was passed to a locked call. */
  isPassed = false;
  /** True once code that runs beside it was seen to have it in its async context. */
  isLeaked = false;
  /** Set when it belongs to a transactional idempotent call. All writes of that call have to go into it. */
  recordStage: RecordStage | undefined;
  /** When that call took it. On SQLite, it may have begun before the call. */
  recordSince = 0;

  // Its locks

  /** The locks of its writes, and those that pin a fence. It commits only while all of them are held. */
  readonly leases = new Set<Lease>();
  /** The list that was last added to `leases`. */
  lastNeeded: readonly Lease[] | undefined;
  /** The locks that its statements ran under. */
  readonly owners = new Set<Lease>();
  readonly mark: SessionMark = { isCurrent: true };
  /** True when it keeps a fence from being raised. */
  isPinned = false;
  /** The multi-key locks whose fences it has share-locked. */
  checkedLocks: Set<LocksTogether | undefined> | undefined;

  // Its data

  /** True when all its reads show the data of one point in time. Undefined when the server was not asked. */
  oneSnapshot: boolean | undefined;
  /** When it sent its first statement that takes a snapshot. */
  snapshotAt: number | undefined;
  /** The rows that it has inserted, by row id. */
  newRows: Map<string, NewRow> | undefined;

  // Its idle limit

  /** The server may end it after this long without a statement. `IdleLimits` also looks at the locks. */
  longestSilenceMs = Infinity;
  heartbeatMs = Infinity;
  activity: Activity | undefined;

  /**
   * @param heldAtBegin the locks that the call chain showed at BEGIN. A queue may have started it, so they may be another caller's
   * @param isolation as BEGIN requested it. Undefined: the default of the database, or a BEGIN in SQL
   */
  constructor(
    readonly runner: QueryRunner,
    readonly heldAtBegin: ReadonlySet<Lease>,
    readonly isolation: Isolation | undefined,
  ) {}

  /** False until the server has responded to BEGIN. Code that starts before that runs beside the transaction, not in it. */
  get hasBegun(): boolean {
    return this.confirmedAt !== Infinity;
  }

  confirmBegin(): void {
    if (!this.hasBegun) this.confirmedAt = nextMoment();
  }

  /** COMMIT or ROLLBACK is about to be sent. */
  requestEnd(control: 'commit' | 'rollback'): void {
    this.ending ??= control;
  }

  /** A write was fenced out. From now on it does not commit. */
  reject(error: FencedOutError): void {
    this.doom ??= error;
  }

  /** One of its statements has failed. */
  noteFailure(error: unknown): void {
    if (!(error instanceof Error)) return;
    if (UNDOES_ALL.test(driverCode(error))) this.undoneBy ??= error;
    if (this.ending && REJECTS_COMMIT.test(driverCode(error))) this.ending = 'rollback';
  }

  /** Settles what waits for it. Without `outcome`, it has rolled back unless a COMMIT was sent. */
  finish(outcome?: TransactionOutcome): void {
    this.over = true;
    this.rolledBack = outcome ? outcome === 'rolled-back' : this.ending !== 'commit';
    this.end.reach(outcome ?? (this.#isOutcomeUnknown() ? 'unknown' : 'rolled-back'));
  }

  /** After a lost lock, `onCrash` decides about idempotent calls, as it does when they lose the lock themselves. */
  #isOutcomeUnknown(): boolean {
    return this.ending === 'commit' || [...this.owners].some(({ state }) => state.kind === 'lease-lost');
  }
}

/** With these errors MySQL rolls the transaction back. PostgreSQL rejects later statements itself, and SQLite never does this. */
const UNDOES_ALL = /^ER_(?:LOCK_DEADLOCK|CHECKREAD)$/;
/** The server has responded to COMMIT with a violated constraint or a serialization failure. */
const REJECTS_COMMIT = /^(?:23...|40001|40P01|ER_LOCK_DEADLOCK|SQLITE_\w+)$/;
