// Lends the connections of one pool for a limited time, and decides what happens after a timeout. `OwnConnections`
// uses it. See ADR 58.

import { nextSequenceNumber, onResponseTimeout, systemClock, withinTime } from '../../core/index.js';
import type { CheckoutRequest, Checkouts } from './checkouts.js';
import type { OwnSession } from './connection.js';
import { noFreeConnection } from './connection-turns.js';
import type { Dialect } from '../text/dialect.js';
import { PoolerSession } from './pooler-session.js';
import { allowSilence, cut, isClosed, type ServerConnection } from './server-connection.js';
import type { SessionLimit } from './session-limit.js';
import { setUpSession, sharesBackends } from './session-setup.js';
import { withResetAdvice } from './test-resets.js';
import { isReadOnly } from './transient.js';

/** Dropping a connection costs more than waiting for a server that is only slow. */
const MIN_TIMEOUT_MS = 1_000;
/** A statement waits this long for the ping of one connection, and then tries the next. */
const PING_WAIT_MS = 100;
const PING_TIMEOUT_MS = 2_000;

type Work<T> = (session: OwnSession) => Promise<T>;

export class TimedSessions {
  /** When each connection was last given back, as a sequence number. */
  readonly #idleSince = new WeakMap<ServerConnection, number>();
  /** When the latest work that timed out began. A connection that has been idle since then may be dead too. */
  #silentSince = 0;

  constructor(
    private readonly dialect: Dialect,
    private readonly limit: SessionLimit,
    private readonly checkouts: Checkouts,
  ) {}

  /**
   * Runs `work` on one connection. It does not start once the request's time has passed. A connection that has not
   * responded by then (after at least a second) is dropped, so that the next caller does not get a half-open one. `work`
   * then rejects, and the outcome of its statement is unknown.
   *
   * After a switchover, pooled connections still lead to the old, read-only primary. Each is dropped when it rejects a
   * write, and `work` is retried until a new connection has been tried.
   */
  async run<T>(request: CheckoutRequest, work: Work<T>): Promise<T> {
    const { limit } = this;
    const { remainingMs, isRenewal } = request;
    const timeoutMs = remainingMs();
    if (!limit.tryEnter()) await limit.enter(timeoutMs, isRenewal, () => this.#recount(request, timeoutMs));
    let loan: Loan | undefined;
    let used: ServerConnection | undefined;
    try {
      loan = this.#lend(await this.#acquire(request), timeoutMs);
      const { session } = loan;
      const setUp = setUpSession(this.dialect, session, 'statements');
      if (setUp) await setUp;
      if (limit.isRecountDue) await limit.recount(session);
      if (remainingMs() < 0) throw noFreeConnection();
      used = session.connection;
      return await work(sharesBackends(used) ? new PoolerSession(session, limit.hasDropped) : session);
    } catch (error) {
      if (!used || !isReadOnly(error)) throw withResetAdvice(error);
      const isReused = this.#idleSince.has(used);
      cut(used);
      used = undefined; // The server has responded, so nothing stays there.
      if (!isReused) throw error;
    } finally {
      limit.leave(used && isClosed(used) ? used : undefined); // first, because the loan's end can begin a login
      loan?.end();
    }
    return this.run(request, work);
  }

  async #recount(request: CheckoutRequest, timeoutMs: number): Promise<void> {
    const { session, end } = this.#lend(await this.#acquire(request), timeoutMs);
    try {
      await setUpSession(this.dialect, session, 'statements');
      await this.limit.recount(session);
    } finally {
      end();
    }
  }

  #lend(session: OwnSession, timeoutMs: number): Loan {
    const { connection } = session;
    const begunAt = nextSequenceNumber();
    const restoreSilenceLimit = allowSilence(connection, timeoutMs);
    const cancelTimeout = onResponseTimeout(Math.max(timeoutMs, MIN_TIMEOUT_MS), () => cut(connection));
    const end = (): void => {
      cancelTimeout();
      restoreSilenceLimit?.();
      if (isClosed(connection)) this.#silentSince = Math.max(this.#silentSince, begunAt);
      this.#release(session);
    };
    return { session, end };
  }

  #release(session: OwnSession): void {
    this.#idleSince.set(session.connection, nextSequenceNumber());
    this.checkouts.release(session);
  }

  #acquire(request: CheckoutRequest): Promise<OwnSession> {
    return this.checkouts.acquire(request).then((session) => {
      const mayBeDead = (this.#idleSince.get(session.connection) ?? Infinity) < this.#silentSince;
      return mayBeDead ? this.#verifyOrReplace(request, session) : session;
    });
  }

  /**
   * A healthy connection must stay, however distant the server is, because that may take no new one. So a slow ping
   * continues in a slot of its own, while the caller tries the next connection.
   */
  async #verifyOrReplace(request: CheckoutRequest, session: OwnSession): Promise<OwnSession> {
    const ping = responds(session);
    const early = await withinTime(systemClock, PING_WAIT_MS, () => ping).catch(() => 'pending');
    if (early === 'pending' && this.limit.tryEnter()) {
      const isAlive = ping.finally(() => {
        this.#release(session);
        this.limit.leave();
      });
      return this.#acquire(request).catch(async (error: unknown) => {
        if (await isAlive) return this.#acquire(request);
        throw error;
      });
    }
    if (await ping) return session;
    this.checkouts.release(session);
    return this.#acquire(request);
  }
}

/** A borrowed connection, which is dropped unless `end` is called in time. */
interface Loan {
  readonly session: OwnSession;
  readonly end: () => void;
}

/** Pings a connection, and drops it if it does not respond. */
async function responds(session: OwnSession): Promise<boolean> {
  try {
    await withinTime(systemClock, PING_TIMEOUT_MS, () => session.query('SELECT 1'));
    return true;
  } catch {
    cut(session.connection);
    return false;
  }
}
