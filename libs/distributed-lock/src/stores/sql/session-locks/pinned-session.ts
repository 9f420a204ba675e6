import { type Claim, type KeyWatch, onResponseTimeout } from '../../../core/index.js';
import {
  countdown,
  cut,
  driverCode,
  isReadOnly,
  openOwnConnection,
  type ServerConnection,
  type OwnSession,
  type SqlDatabase,
  type SqlPool,
} from '../../../sql/index.js';
import type { Session } from '../lease-table/index.js';

/** The connection that has the locks, as the dialects use it. */
export interface LockSession extends Session {
  readonly connection: ServerConnection;
  readonly ended: boolean;
}

/** What one look at the lease row and one try for the lock of the session came to. */
export interface Look {
  /** Null: it was not asked for, because the row says that somebody else has the lease. */
  readonly got: boolean | null;
  readonly ownerId: string | null;
  /** Not positive: the lease is over, or there never was one. */
  readonly remainingMs: number;
  /** The server is no longer the primary, so the row may be outdated. */
  readonly readOnly: boolean;
}

/** What the store asks of the locks that a database server keeps for a connection, in the words of one dialect. */
export interface SessionLocks {
  /** The name by which the server knows the lock of a key. Two keys with one name only wait for each other. */
  nameOf(key: string): string;
  /**
   * Makes a new connection ready.
   *
   * @throws {LockConfigInvalidError} the connection is shared with others, or its locks are not known to the whole database
   */
  prepare(session: LockSession): Promise<void>;
  /** The lease row as it is, and the lock if the row leaves it free. Keys are given as they are stored. */
  look(session: LockSession, name: string, claim: Claim): Promise<Look>;
  /**
   * Asks for all of these locks. Left out are those that somebody outside this library has; another session of this library
   * can only be the one that this process had before, which the server still believes in.
   */
  keep(session: LockSession, names: readonly string[]): Promise<ReadonlySet<string>>;
  /** False when the session did not have it, which should not be. Wakes those who wait for it. */
  unlock(session: LockSession, name: string): Promise<boolean>;
  /** Wakes those who wait for a lock that went with a former connection. Absent where they wait for the lock itself. */
  notifyReleased?(session: LockSession, name: string): Promise<void>;
  /** Ends the connection that has the lock if it is one of ours and says nothing, as that of a stopped process. */
  evictIdle(session: LockSession, name: string): Promise<boolean>;
  watch(name: string, wake: () => void): KeyWatch;
  close(): Promise<void>;
}

const OPEN_TIMEOUT_MS = 3_000;
/** An administrator, or a successor, has ended the connection before it did what it was asked. */
const UNDONE = /^(?:57P01|ER_CONNECTION_KILLED)$/;

/**
 * Keeps the one connection that has the locks of this process, out of a pool of its own, so that nobody else borrows it.
 *
 * After anything that leaves doubt it is destroyed, and the next step opens another: the server gives back the locks of the
 * old one, while the lease rows still keep others out.
 */
export class SessionPin {
  #live: Promise<PinnedSession> | undefined;
  #closed = false;

  constructor(
    private readonly database: SqlDatabase,
    private readonly locks: SessionLocks,
    private readonly onLeaseExpired: LeaseExpired,
  ) {}

  /** Nothing is begun once `timeoutMs` have passed: nobody listens any more. */
  async run<T>(
    timeoutMs: number,
    work: (session: PinnedSession, remainingMs: () => number) => Promise<T>,
  ): Promise<T> {
    const remainingMs = countdown(timeoutMs);
    const attempt = async (): Promise<T> => {
      const session = await this.#session();
      return session.inTurn(remainingMs, () => work(session, remainingMs));
    };
    return attempt().catch((error: unknown) => {
      if (UNDONE.test(driverCode(error)) || isReadOnly(error)) return attempt();
      throw error;
    });
  }

  async close(): Promise<void> {
    this.#closed = true;
    const live = await this.#live?.catch(() => undefined); // it never opened
    await live?.end();
  }

  async #session(): Promise<PinnedSession> {
    if (this.#closed) throw new Error('this lock store has been closed');
    this.#live ??= this.#open().catch((error: unknown) => {
      this.#live = undefined;
      throw error;
    });
    const session = await this.#live;
    if (!session.ended) return session;
    this.#live = undefined;
    return this.#session();
  }

  async #open(): Promise<PinnedSession> {
    const session = await this.#pinned(await this.#connect());
    try {
      await session.inTurn(
        () => OPEN_TIMEOUT_MS,
        () => this.locks.prepare(session),
      );
      return session;
    } catch (error) {
      await session.end();
      throw error;
    }
  }

  /** A server that is silent while a connection begins is worth another one, long before the driver gives it up. */
  #connect(): Promise<SqlPool> {
    return openOwnConnection(this.database, { poolSize: 1, timeoutMs: OPEN_TIMEOUT_MS });
  }

  async #pinned(own: SqlPool): Promise<PinnedSession> {
    try {
      return await PinnedSession.on(own, this.onLeaseExpired);
    } catch (error) {
      await own.close().catch(() => undefined); // the first error says more
      throw error;
    }
  }
}

/** Dropping the connection costs more than waiting for a server that is only slow. */
const MIN_TIMEOUT_MS = 1_000;

/** A connection and the locks that it has. Both end together. */
export class PinnedSession implements LockSession {
  readonly held: HeldLocks;
  #lastTurn: Promise<unknown> = Promise.resolve();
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

  /** @param own has room for one connection, and ends with it */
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
   * Runs `work` when all steps before it are over, unless its time is over by then. A step that fails or is not answered in
   * time leaves doubt about what this connection has: it is destroyed.
   */
  inTurn<T>(remainingMs: () => number, work: () => Promise<T>): Promise<T> {
    const turn = this.#lastTurn.then(() => this.#step(remainingMs(), work));
    this.#lastTurn = turn.catch(() => undefined); // its caller hears of it
    return turn;
  }

  /** Destroys the connection. Never rejects; twice is harmless. */
  end(): Promise<void> {
    this.#ended ??= this.#destroy();
    return this.#ended;
  }

  async #step<T>(timeoutMs: number, work: () => Promise<T>): Promise<T> {
    if (this.ended)
      throw new Error('the connection that has the locks has ended. The next command opens another');
    if (timeoutMs <= 0) throw new Error('the connection that has the locks was busy for too long');
    const answered = onResponseTimeout(Math.max(timeoutMs, MIN_TIMEOUT_MS), () => void this.end());
    try {
      return await work();
    } catch (error) {
      void this.end();
      throw error;
    } finally {
      answered();
    }
  }

  async #destroy(): Promise<void> {
    this.held.clear();
    cut(this.connection);
    this.session.release();
    await this.own.close().catch(() => undefined);
  }
}

/** Nobody renewed the lease that a lock is had for. */
export type LeaseExpired = (session: PinnedSession, name: string, grant: string) => void;

/** The locks that one connection has, and the leases for which it has them. They end with it. */
class HeldLocks {
  readonly #users = new Map<string, Map<string, NodeJS.Timeout>>();

  /** @param onExpired hears of a lease that nobody has renewed: its lock must not outlive it */
  constructor(private readonly onExpired: (name: string, grant: string) => void) {}

  has(name: string): boolean {
    return this.#users.has(name);
  }

  /** The lock `name` is had for `grant`, for so long unless it is kept again. */
  keep(name: string, grant: string, ttlMs: number): void {
    const grants = this.#users.get(name) ?? new Map<string, NodeJS.Timeout>();
    clearTimeout(grants.get(grant));
    const timer = setTimeout(() => this.onExpired(name, grant), Math.min(ttlMs, LONGEST_TIMER_MS));
    this.#users.set(name, grants.set(grant, timer.unref()));
  }

  /** @returns true when that was the last lease which needed the lock: it has to be given back */
  drop(name: string, grant: string): boolean {
    const grants = this.#users.get(name);
    if (!grants?.has(grant)) return false;
    clearTimeout(grants.get(grant));
    grants.delete(grant);
    return grants.size === 0 && this.#users.delete(name);
  }

  clear(): void {
    for (const grants of this.#users.values()) for (const timer of grants.values()) clearTimeout(timer);
    this.#users.clear();
  }
}

/** Node fires a longer timer at once. A lock that is given back early is taken again by the next renewal. */
const LONGEST_TIMER_MS = 2 ** 31 - 1;
