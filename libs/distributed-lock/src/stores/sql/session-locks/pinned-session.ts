// Manages the one connection that holds the advisory or named locks of this process, for `SessionLockStore`.

import { type LockClaim, type KeyWatch, onResponseTimeout, TurnQueue } from '../../../core/index.js';
import {
  countdown,
  cut,
  isClosed,
  isReadOnly,
  isTerminated,
  isTransient,
  NoTimeLeftError,
  retryTransient,
  SessionLimit,
  SessionLimitError,
  openOwnConnection,
  type ServerConnection,
  type OwnSession,
  type SqlDatabase,
  type SqlPool,
} from '../../../sql/index.js';
import type { Session } from '../lease-table/index.js';

/** The connection that holds the locks, as the dialects use it. */
export interface LockSession extends Session {
  readonly connection: ServerConnection;
  readonly ended: boolean;
}

/** The result of reading the lease row and trying the session lock once. */
export interface Look {
  /** Whether the session lock was acquired. Null if it was not tried, because another owner has the lease. */
  readonly got: boolean | null;
  readonly ownerId: string | null;
  /** The time left on the lease. Zero or negative if the lease has expired, or never existed. */
  readonly remainingMs: number;
  /** True if the server is no longer the primary, so the lease row that was read may be outdated. */
  readonly readOnly: boolean;
}

/** The operations on the locks that a database server holds for a session, in the SQL of one dialect. */
export interface SessionLocks {
  /**
   * The name of the database lock for a key. A collision is harmless: two keys with the same name only wait for each
   * other.
   */
  nameOf(key: string): string;
  /**
   * Prepares a new connection.
   *
   * @throws {LockConfigInvalidError} the connection is shared with other clients, or its locks apply to only one node
   */
  prepare(session: LockSession): Promise<void>;
  /**
   * Reads the lease row, and tries to take the session lock `name` unless another owner has the lease. The key of
   * `claim` must be in the form in which the table stores it.
   */
  look(session: LockSession, name: string, claim: LockClaim): Promise<Look>;
  /**
   * Acquires any of these locks that this session does not hold yet. Resolves with `names`, except for locks that a
   * client outside this library holds. A lock that another session of this library holds is included: that can only be
   * this process's previous session, whose end the server has not yet detected.
   */
  keep(session: LockSession, names: readonly string[]): Promise<ReadonlySet<string>>;
  /** Releases the lock and wakes its waiters. False if the session did not hold it, which should not happen. */
  unlock(session: LockSession, name: string): Promise<boolean>;
  /**
   * Wakes the waiters of a lock that ended with a previous connection. Absent in dialects whose waiters block on the
   * lock itself.
   */
  notifyReleased?(session: LockSession, name: string): Promise<void>;
  /**
   * Terminates the session that holds the lock, if it belongs to this library and is idle, like that of a frozen
   * process.
   */
  evictIdle(session: LockSession, name: string): Promise<boolean>;
  watch(name: string, wake: () => void): KeyWatch;
  close(): Promise<void>;
}

const OPEN_TIMEOUT_MS = 3_000;

/** An operation has sent nothing, because its connection ended while it waited for its turn. */
class SessionEndedError extends Error {}

/**
 * Keeps the connection that holds the session locks in a pool of its own, so that no other code can borrow it.
 *
 * Whenever the connection's state is uncertain, it is destroyed, and the next operation opens another. The server then
 * releases the old connection's locks, but the lease rows still exclude other owners.
 */
export class SessionPin {
  readonly #limit: SessionLimit;
  #live: Promise<PinnedSession> | undefined;
  #closed = false;

  constructor(
    private readonly database: SqlDatabase,
    private readonly locks: SessionLocks,
    private readonly onLeaseExpired: LeaseExpired,
  ) {
    this.#limit = new SessionLimit(database.dialect, 1);
  }

  /**
   * Runs `work` on the connection that holds the locks. The work does not start once `timeoutMs` has passed, because
   * the caller has stopped waiting. After a lock timeout it queues again, so that a locked row does not stop renewals.
   */
  async run<T>(
    timeoutMs: number,
    work: (session: PinnedSession) => Promise<T>,
    isRenewal = false,
  ): Promise<T> {
    const remainingMs = countdown(timeoutMs);
    const tryOnce = async (): Promise<T> => {
      const session = await this.#session(remainingMs);
      return session.inTurn(remainingMs, () => this.#withinLimit(session, work), isRenewal);
    };
    const isRetryable = (error: unknown): boolean => isTransient(error) || error instanceof SessionEndedError;
    const tryRepeatedly = (): Promise<T> => retryTransient(remainingMs(), tryOnce, isRetryable);
    return tryRepeatedly().catch((error: unknown) => {
      // Retry once, on a new connection.
      if (isTerminated(error) || isReadOnly(error)) return tryRepeatedly();
      throw error;
    });
  }

  async close(): Promise<void> {
    this.#closed = true;
    // If the connection failed to open, there is nothing to close.
    const live = await this.#live?.catch(() => undefined);
    await live?.end();
  }

  async #withinLimit<T>(session: PinnedSession, work: (session: PinnedSession) => Promise<T>): Promise<T> {
    const limit = this.#limit;
    if (!limit.tryEnter()) await limit.enter(0, false, () => limit.recount(session));
    try {
      return await work(session);
    } finally {
      limit.leave(isClosed(session.connection) ? session.connection : undefined);
    }
  }

  async #session(remainingMs: () => number): Promise<PinnedSession> {
    if (this.#closed) throw new Error('this lock store has been closed');
    const live = (this.#live ??= this.#open(remainingMs).catch((error: unknown) => {
      this.#live = undefined;
      throw error;
    }));
    const session = await live;
    if (!session.ended) return session;
    // Concurrent calls may all find that the session has ended. Only the first discards it, so that they share one new
    // connection instead of each opening and leaking one.
    if (this.#live === live) this.#live = undefined;
    return this.#session(remainingMs);
  }

  async #open(remainingMs: () => number): Promise<PinnedSession> {
    const session = await this.#pinned(await this.#connect());
    try {
      // The server has completed the handshake, so it is alive. Let the session setup take as long as the caller will
      // wait, and at least `OPEN_TIMEOUT_MS`.
      await session.inTurn(
        () => Math.max(remainingMs(), OPEN_TIMEOUT_MS),
        () => this.locks.prepare(session),
      );
      return session;
    } catch (error) {
      await session.end();
      throw error;
    }
  }

  /**
   * Gives up on an unresponsive handshake long before the driver would, so that the next call can try again.
   */
  #connect(): Promise<SqlPool> {
    return openOwnConnection(this.database, { poolSize: 1, timeoutMs: OPEN_TIMEOUT_MS });
  }

  async #pinned(own: SqlPool): Promise<PinnedSession> {
    try {
      return await PinnedSession.on(own, this.onLeaseExpired);
    } catch (error) {
      await own.close().catch(() => undefined); // Ignore a failure to close, so that the original error is thrown.
      throw error;
    }
  }
}

/**
 * The minimum timeout of an operation on this connection. A timeout is costly: it destroys the connection, which
 * releases all its session locks.
 */
const MIN_TIMEOUT_MS = 1_000;

/** A connection and the locks that it holds. Both end together. */
export class PinnedSession implements LockSession {
  readonly held: HeldLocks;
  readonly #turns = new TurnQueue();
  #ended: Promise<void> | undefined;

  private constructor(
    private readonly own: SqlPool,
    private readonly session: OwnSession,
    readonly connection: ServerConnection,
    onLeaseExpired: LeaseExpired,
  ) {
    this.held = new HeldLocks((name, grant) => onLeaseExpired(this, name, grant));
    for (const event of ['error', 'end']) connection.on(event, () => void this.end());
  }

  /** @param own a pool of one connection, which is closed with the session */
  static async on(own: SqlPool, onLeaseExpired: LeaseExpired): Promise<PinnedSession> {
    const session = await own.acquire();
    return new PinnedSession(own, session, session.connection, onLeaseExpired);
  }

  get ended(): boolean {
    return this.#ended !== undefined;
  }

  query(sql: string, parameters?: unknown[]): Promise<unknown> {
    return this.session.query(sql, parameters);
  }

  /**
   * Runs `work` after all earlier operations on this connection, unless it has timed out by then. If an operation fails
   * or gets no response in time, it is unknown which locks this connection holds, so the connection is destroyed. It
   * stays after a transient error, so `work` must leave its locks in order then.
   *
   * @param isRenewal it then waits only for the operation in progress, and for other renewals
   */
  inTurn<T>(remainingMs: () => number, work: () => Promise<T>, isRenewal = false): Promise<T> {
    return this.#turns.run([], isRenewal, () => this.#step(remainingMs(), work));
  }

  /** Destroys the connection. It never rejects, and a second call does nothing. */
  end(): Promise<void> {
    this.#ended ??= this.#destroy();
    return this.#ended;
  }

  async #step<T>(timeoutMs: number, work: () => Promise<T>): Promise<T> {
    if (this.ended)
      throw new SessionEndedError(
        'the connection that has the locks has ended. The next command opens another',
      );
    if (timeoutMs <= 0) throw new NoTimeLeftError('the connection that has the locks was busy for too long');
    const cancelTimeout = onResponseTimeout(Math.max(timeoutMs, MIN_TIMEOUT_MS), () => void this.end());
    try {
      return await work();
    } catch (error) {
      if (!isTransient(error) && !(error instanceof SessionLimitError)) void this.end();
      throw error;
    } finally {
      cancelTimeout();
    }
  }

  async #destroy(): Promise<void> {
    this.held.clear();
    cut(this.connection);
    this.session.release();
    await this.own.close().catch(() => undefined);
  }
}

/** Called when the lease for which a session lock is held has expired without renewal. */
type LeaseExpired = (session: PinnedSession, name: string, grant: string) => void;

/** The locks that one connection holds, and the leases that need each of them. They end with the connection. */
class HeldLocks {
  readonly #users = new Map<string, Map<string, NodeJS.Timeout>>();
  /** The others came with a renewal, and may still belong to this process's previous connection. */
  readonly #acquired = new Set<string>();

  /** @param onExpired called for a lease that was not renewed, because its session lock must not outlive it */
  constructor(private readonly onExpired: (name: string, grant: string) => void) {}

  has(name: string): boolean {
    return this.#users.has(name);
  }

  /** True if the server has granted the lock to this connection, which has not released it since. */
  isAcquired(name: string): boolean {
    return this.#acquired.has(name);
  }

  noteAcquired(name: string): void {
    this.#acquired.add(name);
  }

  /**
   * Records that the session lock `name` is held for the lease `grant` (its owner id and key). The entry expires after
   * `ttlMs`, unless this is called again.
   */
  keep(name: string, grant: string, ttlMs: number): void {
    const grants = this.#users.get(name) ?? new Map<string, NodeJS.Timeout>();
    clearTimeout(grants.get(grant));
    const timer = setTimeout(() => this.onExpired(name, grant), Math.min(ttlMs, LONGEST_TIMER_MS));
    this.#users.set(name, grants.set(grant, timer.unref()));
  }

  /** @returns true if that was the last lease that needed the lock, which must now be released */
  drop(name: string, grant: string): boolean {
    const grants = this.#users.get(name);
    if (!grants?.has(grant)) return false;
    clearTimeout(grants.get(grant));
    grants.delete(grant);
    if (grants.size > 0) return false;
    this.#acquired.delete(name);
    return this.#users.delete(name);
  }

  clear(): void {
    for (const grants of this.#users.values()) for (const timer of grants.values()) clearTimeout(timer);
    this.#users.clear();
    this.#acquired.clear();
  }
}

/**
 * The longest delay of a Node timer; a longer one fires at once. If this limit releases a session lock early, the next
 * renewal acquires it again.
 */
const LONGEST_TIMER_MS = 2 ** 31 - 1;
