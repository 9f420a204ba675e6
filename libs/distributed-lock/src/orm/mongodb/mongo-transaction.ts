// One fenced transaction on MongoDB:
// 1. List its session, so that a successor can kill it.
// 2. Begin, and change the fence document of each lock ("pin" it). No successor can raise the fence until the end.
// 3. Run the work, once.
// 4. Commit, and repeat the commit until its outcome is known.

import { setTimeout as pause } from 'node:timers/promises';

import {
  currentExecution,
  isLive,
  jittered,
  LockInsideTransactionError,
  markOutcomeUnknown,
  RetainedLocks,
  warn,
  type WarnOnce,
} from '../../core/index.js';
import { RolledBackAtCommitError } from '../../sql/fence/index.js';
import { countdown } from '../../sql/index.js';
import { OLD_SNAPSHOT, tieRecords } from '../../transaction/index.js';
import {
  type DriverSession,
  MAJORITY,
  MONGO_CODES,
  mongoCodeOf,
  type MongoConnection,
} from '../../stores/mongodb/index.js';
import { includesOwner, type Nesting } from '../nesting.js';
import { assertHeld, isNeeded, neededLeases, type Owners } from '../owners.js';
import { TransactionScope } from '../transaction-scope.js';
import { guardedSession, throughMongoose } from './guarded-session.js';
import type { MongoFence } from './mongo-fence.js';

const TIMEOUT_MS = 5_000;
/** Transactions under one lock take turns. By default, the server ends each after a minute. */
const TURN_MS = 60_000;
const LONGEST_PAUSE_MS = 200;
/** With their timeouts, they outlast an election. */
const COMMIT_ATTEMPTS = 5;
/** The server forgets a session after 30 minutes, and then denies a transaction that has committed. */
const REMEMBERED_MS = 600_000;
const LOCK_FIRST = 'Lock all keys first, then begin: @Locked([first, second]).';

export interface Surroundings {
  readonly connection: MongoConnection;
  readonly fence: MongoFence;
  readonly nesting: Nesting<unknown>;
  readonly warned: WarnOnce;
}

export class MongoTransaction {
  readonly #scope = new TransactionScope();
  /** The server has confirmed neither the commit nor the rollback, so a successor may have to end the transaction. */
  #mayBeOpen = false;

  constructor(
    private readonly surroundings: Surroundings,
    private readonly session: DriverSession,
    private readonly held: Owners,
  ) {}

  async run<T>(work: (session: unknown) => PromiseLike<T> | T): Promise<T> {
    const { connection, fence } = this.surroundings;
    const guarded = guardedSession(this.session, this.#scope, () => this.#beforeCommand());
    fence.locks.fences.ambient.track(guarded);
    let unregister: ((mayBeOpen: boolean) => Promise<void>) | undefined;
    try {
      unregister = await fence.documents.register(this.session, this.held.owners, TIMEOUT_MS);
      return await throughMongoose(connection, guarded, () => this.#transact(guarded, work));
    } finally {
      await unregister?.(this.#mayBeOpen);
      await this.session.endSession();
    }
  }

  async #transact<T>(tx: DriverSession, work: (session: unknown) => PromiseLike<T> | T): Promise<T> {
    const scope = this.#scope;
    const { owners } = this.held;
    const enclosing = {
      tx,
      scope,
      owners,
      isolation: undefined,
      isOuter: false,
      inheritedLocks: new RetainedLocks(),
    };
    let result: Promise<T> | undefined;
    try {
      await this.#begin();
      assertHeld(this.held);
      this.#watchLocks();
      result = scope.run(() => this.surroundings.nesting.run(enclosing, async () => await work(tx)));
      result.catch(() => undefined); // the scope has the error
      await scope.drained();
      if (scope.failure) throw scope.failure.error;
      assertHeld(this.held);
      scope.end.beforeCommit();
      await this.#commit();
      return await result;
    } catch (error) {
      scope.fail(error);
      if (scope.isActive) this.#mayBeOpen = !(await this.#rollBack());
      scope.finish();
      throw await this.#explain(error);
    } finally {
      // The rollback does not wait for the work, but the caller does: it must not release anything that the work still uses.
      await Promise.allSettled([scope.end.settling, result]);
    }
  }

  /** A conflict means that another transaction under this lock is open, or that a successor raises the fence right now. */
  async #begin(): Promise<void> {
    const { fence } = this.surroundings;
    const remainingMs = countdown(TURN_MS);
    for (let pauseMs = 2; ; pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS)) {
      assertHeld(this.held);
      this.session.startTransaction({ writeConcern: MAJORITY, readPreference: 'primary' });
      try {
        for (const owner of this.held.owners)
          if (!(await fence.documents.pin(this.session, owner, TIMEOUT_MS)) && isNeeded(owner, this.held))
            throw await fence.rejectionOf(owner);
        return this.#scope.confirmBegin();
      } catch (error) {
        if (mongoCodeOf(error) !== MONGO_CODES.writeConflict || remainingMs() < 0) throw error;
      }
      await this.#abort();
      await pause(jittered(pauseMs));
    }
  }

  /** Rolls back as soon as a lock is lost, even if the work hangs. */
  #watchLocks(): void {
    const scope = this.#scope;
    const stop = currentExecution()?.onTerminate((error) => scope.isActive && scope.fail(error));
    if (stop) scope.end.cleanups.push(stop);
    for (const lease of neededLeases(this.held)) {
      const unwatch = lease.onStateChange((state) => {
        if (!isLive(state) && isNeeded(lease, this.held) && scope.isActive)
          scope.fail(lease.lossError() ?? lease.signal.reason);
      });
      scope.end.cleanups.push(unwatch);
    }
  }

  /** The session does not show whether a command writes, so each one may. */
  #beforeCommand(): void {
    const scope = this.#scope;
    const { fence, nesting, warned } = this.surroundings;
    const inner = nesting.leasesInside(scope);
    const unpinned = [...inner.filter((lease) => fence.concerns(lease)), ...fence.receivedTokens()].find(
      (owner) => !includesOwner(this.held.owners, owner),
    );
    if (unpinned)
      throw new LockInsideTransactionError(
        `A command under "${unpinned.key}" was rejected, because it ${OLD_SNAPSHOT.problem}. ${LOCK_FIRST}`,
        { key: unpinned.key, store: unpinned.store, outcome: 'unknown' },
      );
    for (const { template } of inner)
      if (warned.isFirst(template))
        warn('WRITE_IN_OUTER_TRANSACTION', { ...OLD_SNAPSHOT, template, fix: LOCK_FIRST });
    tieRecords(
      scope,
      { effect: 'unknown', calls: nesting.callsInside(scope), enclosing: nesting.enclosing() },
      warned,
    );
  }

  async #commit(): Promise<void> {
    const remembersForMs = countdown(REMEMBERED_MS);
    this.#scope.requestEnd('commit');
    for (let attempt = 1; ; attempt += 1) {
      try {
        await this.session.commitTransaction({ timeoutMS: TIMEOUT_MS });
        return this.#scope.finish('committed');
      } catch (cause) {
        if (provesRollback(cause) && remembersForMs() > 0) {
          this.#scope.finish('rolled-back');
          throw Object.assign(new RolledBackAtCommitError(ROLLED_BACK), { cause });
        }
        if (attempt === COMMIT_ATTEMPTS) {
          this.#mayBeOpen = true;
          throw markOutcomeUnknown(new Error(UNCONFIRMED, { cause }));
        }
      }
      await pause(LONGEST_PAUSE_MS);
    }
  }

  /** True if the server has ended the transaction. The driver hides a failed abort, so a second one asks. */
  async #rollBack(): Promise<boolean> {
    await this.#abort();
    const command = { abortTransaction: 1, writeConcern: { w: 1 } };
    return this.surroundings.fence.server
      .send(command, TIMEOUT_MS, { admin: true, session: this.session })
      .then(
        () => true,
        (error: unknown) => mongoCodeOf(error) === MONGO_CODES.noSuchTransaction,
      );
  }

  /** A failure is harmless, because no commit follows. */
  #abort(): Promise<void> {
    return this.session.abortTransaction({ timeoutMS: TIMEOUT_MS }).catch(() => undefined);
  }

  /** The server does not say why it has ended a transaction. A successor is the reason that the caller must know. */
  async #explain(error: unknown): Promise<unknown> {
    const { fence } = this.surroundings;
    if (!provesRollback(error) && !this.#scope.isCommitRejected) return error;
    const stale = await fence.findStale(this.held.owners);
    return stale ? fence.rejectionOf(stale) : error;
  }
}

const ROLLED_BACK =
  'MongoDB rolled this transaction back before its commit. Nothing was written. Either the work swallowed the error of a ' +
  'command, the primary changed, or the transaction outlasted transactionLifetimeLimitSeconds.';
const UNCONFIRMED =
  'MongoDB did not confirm the commit, so the transaction may have committed. Read the data under the lock before you repeat the work.';

/** The server adds the label only if a majority agrees that there is no such transaction. */
function provesRollback(error: unknown): boolean {
  const { errorLabels = [] } = Object(error) as { readonly errorLabels?: readonly string[] };
  return (
    mongoCodeOf(error) === MONGO_CODES.noSuchTransaction && errorLabels.includes('TransientTransactionError')
  );
}
