// Takes connections from a driver's pool, and makes do with the open ones while the server refuses logins.
// `OwnConnections` and `TimedSessions` use it. See ADR 58.

import { nextSequenceNumber, runOutside, sanitizedError, systemClock, type Timer } from '../../core/index.js';
import type { OwnSession } from './connection.js';
import { isClosed } from './server-connection.js';

/** Each refused login costs the server a process or a thread, and a line of its log. */
const LOGIN_PAUSE_MS = 250;

export interface CheckoutRequest {
  /** When the statement was issued, as a sequence number. */
  readonly issuedAt: number;
  readonly isRenewal: boolean;
  readonly remainingMs: () => number;
}

interface Waiter {
  readonly request: CheckoutRequest;
  readonly timeout: Timer;
  readonly resolve: (session: OwnSession) => void;
  readonly reject: (error: unknown) => void;
}

/**
 * A driver fails the statement for which it has tried to log in. Here that statement waits for the next free connection.
 * Further logins run in the background, one for each pause, so that no renewal waits for one.
 */
export class Checkouts {
  /** At most this many connections are idle. The driver may have closed some, which the next checkout reveals. */
  #idle = 0;
  #borrowed = 0;
  /** The checkouts that the driver is working on. */
  #pending = 0;
  /** Those of them that began beside an unanswered one. They must not delay the failure of a refused statement. */
  #spare = 0;
  #isRefused = false;
  #lastFailure: unknown;
  #failedAt = 0;
  #pause: Timer | undefined;
  readonly #waiters = new Set<Waiter>();
  #isClosed = false;

  constructor(private readonly checkOut: () => Promise<OwnSession>) {}

  /** True from a refused login until a later one succeeds. */
  get isRefused(): boolean {
    return this.#isRefused;
  }

  /** Rejects with the server's refusal if the pool has no connection, or if none is free in time. */
  acquire(request: CheckoutRequest): Promise<OwnSession> {
    if (this.#isRefused || this.#waiters.size > 0) return this.#wait(request);
    return this.#take().catch((error: unknown) => {
      if (this.noteIfRefusal(error)) return this.#wait(request);
      this.#serve();
      throw error;
    });
  }

  /** Call it once for each session of {@link acquire}. */
  release(session: OwnSession): void {
    this.#borrowed -= 1;
    if (!isClosed(session.connection)) this.#idle += 1;
    session.release();
    this.#serve();
  }

  /** @param error why a login has failed */
  noteIfRefusal(error: unknown): boolean {
    if (!isFromServer(error) || this.#isClosed) return false;
    this.#noteFailure(error);
    return true;
  }

  close(): void {
    this.#isClosed = true;
    this.#isRefused = false;
    this.#pause?.cancel();
    for (const waiter of this.#waiters) this.#fail(waiter);
  }

  async #take(): Promise<OwnSession> {
    if (this.#idle > 0) this.#idle -= 1;
    this.#pending += 1;
    try {
      const session = await this.checkOut();
      this.#borrowed += 1;
      return session;
    } finally {
      this.#pending -= 1;
    }
  }

  #wait(request: CheckoutRequest): Promise<OwnSession> {
    return new Promise((resolve, reject) => {
      const timeout = systemClock.schedule(Math.max(0, request.remainingMs()), () => this.#fail(waiter));
      const waiter: Waiter = { request, timeout, resolve, reject };
      this.#waiters.add(waiter);
      this.#serve();
    });
  }

  #serve(): void {
    if (this.#waiters.size === 0) return;
    // One login more than there are waiters, so that a single one gets past a login without a response.
    const isLoginDue = !this.#pause && this.#pending <= this.#waiters.size;
    if (this.#idle > 0 || isLoginDue) runOutside(() => void this.#takeForWaiter());
    else if (this.#borrowed + this.#pending === this.#spare)
      for (const waiter of this.#waiters) if (!this.#awaitsNextLogin(waiter.request)) this.#fail(waiter);
  }

  /** A refusal from before the statement proves nothing about it. But a timeout during the pause would hide the cause. */
  #awaitsNextLogin({ issuedAt, remainingMs }: CheckoutRequest): boolean {
    return issuedAt > this.#failedAt && remainingMs() > LOGIN_PAUSE_MS;
  }

  async #takeForWaiter(): Promise<void> {
    const isLogin = this.#idle === 0;
    if (isLogin) this.#pauseLogins(); // A login that gets no response must not hold up the next one.
    const spare = isLogin && this.#pending > 0 ? 1 : 0;
    this.#spare += spare;
    try {
      const session = await this.#take();
      if (isLogin) {
        this.#isRefused = false;
        this.#pause?.cancel();
        this.#pause = undefined;
      }
      const waiters = [...this.#waiters];
      const next = waiters.find(({ request }) => request.isRenewal) ?? waiters[0];
      if (next) this.#remove(next).resolve(session);
      else this.release(session);
    } catch (error) {
      if (!this.#isClosed) this.#noteFailure(error);
    }
    this.#spare -= spare;
    this.#serve();
  }

  #noteFailure(failure: unknown): void {
    this.#isRefused = true;
    this.#lastFailure = failure;
    this.#failedAt = nextSequenceNumber();
    this.#pauseLogins();
  }

  #pauseLogins(): void {
    this.#pause ??= systemClock.schedule(LOGIN_PAUSE_MS, () => {
      this.#pause = undefined;
      this.#serve();
    });
    this.#pause.unref?.(); // The timeouts of the waiters keep the process alive.
  }

  /** Each waiter gets a copy of the error, because its caller may mark that as the proof that nothing was sent. */
  #fail(waiter: Waiter): void {
    this.#remove(waiter).reject(sanitizedError(this.#lastFailure));
  }

  #remove(waiter: Waiter): Waiter {
    waiter.timeout.cancel();
    this.#waiters.delete(waiter);
    return waiter;
  }
}

/**
 * True if a server or its pooler has sent the error. Poolers share no code for their limits, so every reason counts.
 * After an error of the network, the open connections are probably dead too, and not worth waiting for.
 */
function isFromServer(error: unknown): boolean {
  return 'severity' in Object(error) || 'sqlMessage' in Object(error);
}
