// Timeouts and cancellable waits, which the core, the idempotency service and the stores use for every command and
// pause. Also the retry delay for a busy key.

import { systemClock, type Clock, type Timer } from './clock.js';
import { deadlinesOf, type Scheduler } from './deadlines.js';
import { nextIteration } from './platform.js';
import { TransientSet } from './transient-collections.js';

const NO_SIGNALS: readonly AbortSignal[] = [];

/** Options for one command. `read` and `recover` act like the two arguments of `then()`, but save a promise. */
export interface CommandOptions<Response, Result = Response> {
  /** Aborting any of these signals ends the wait for the response. */
  readonly signals?: readonly AbortSignal[];
  /** Converts the response into the result. */
  readonly read?: (response: Response) => Result;
  /** Converts a failure of the command or of {@link read} into a result, or throws the error to reject with. */
  readonly recover?: (cause: unknown) => Result;
}

/**
 * Waits up to `timeoutMs` for the response to `command`, regardless of the driver's own timeouts. The command itself
 * continues, and a late response is dropped. To cancel the command as well, use {@link withDeadline}.
 *
 * @throws {ResponseTimeoutError} after `timeoutMs`, and when one of `signals` aborts
 */
export function withinTime<Response, Result = Response>(
  clock: Clock,
  timeoutMs: number,
  command: () => Promise<Response>,
  { signals = NO_SIGNALS, read = identity, recover = rethrow }: CommandOptions<Response, Result> = {},
): Promise<Result> {
  const response = promiseOf(command);
  const readOrRecover = (received: Response): Result => {
    try {
      return read(received);
    } catch (cause) {
      return recover(cause);
    }
  };
  if (timeoutMs === Infinity && signals.length === 0) return response.then(readOrRecover, recover);
  return new Promise<Result>((resolve, reject) => {
    let isSettled = false;
    const settle = <Given>(make: (given: Given) => Result, given: Given): void => {
      if (isSettled) return;
      isSettled = true;
      try {
        resolve(make(given));
      } catch (error) {
        // eslint-disable-next-line @typescript-eslint/prefer-promise-reject-errors -- it is what recover() has thrown
        reject(error);
      }
    };
    const giveUp = (): void => settle(recover, new ResponseTimeoutError(timeoutMs));
    // Create the timer only after the command has been sent, so that it adds no latency. After a timeout, nextIteration()
    // lets Node first read a response that has already arrived: see onResponseTimeout().
    const limit = new Wait(deadlinesOf(clock), { timeoutMs, signals }, (end) => {
      if (end === 'timed-out') nextIteration(giveUp);
      else if (end === 'aborted') giveUp();
    });
    limit.unref(); // the command's connection keeps the process alive
    response.then(
      (received) => {
        limit.wake();
        settle(readOrRecover, received);
      },
      (cause: unknown) => {
        limit.wake();
        settle(recover, cause);
      },
    );
  });
}

/**
 * Calls `giveUp` after `timeoutMs`, unless the returned function is called first to report a response.
 *
 * It waits one more event-loop iteration: after the process was stopped or busy, Node runs timers before it reads the
 * responses that have arrived in the meantime.
 */
export function onResponseTimeout(timeoutMs: number, giveUp: () => void): () => void {
  let hasResponded = false;
  const timer = deadlinesOf(systemClock).schedule(timeoutMs, () =>
    nextIteration(() => hasResponded || giveUp()),
  );
  timer.unref?.(); // the command's connection keeps the process alive
  return () => {
    hasResponded = true;
    timer.cancel();
  };
}

/** Calls `work` at once, and turns a synchronous error into a rejection. Unlike an async wrapper, it adds no promise to that of `work`. */
export function promiseOf<T>(work: () => Promise<T> | T): Promise<T> {
  try {
    return Promise.resolve(work());
  } catch (cause) {
    return new Promise(() => {
      throw cause;
    });
  }
}

function identity<Response, Result>(response: Response): Result {
  return response as unknown as Result;
}

function rethrow(cause: unknown): never {
  throw cause;
}

/**
 * Stops `work` after `timeoutMs` through the signal that it gets. It is for stores whose driver takes such a signal.
 *
 * @throws {ResponseTimeoutError} after `timeoutMs`
 */
export async function withDeadline<T>(
  timeoutMs: number,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const deadline = new AbortController();
  const onResponse = onResponseTimeout(timeoutMs, () => deadline.abort());
  try {
    return await work(deadline.signal);
  } catch (error) {
    throw deadline.signal.aborted ? new ResponseTimeoutError(timeoutMs) : error;
  } finally {
    onResponse();
  }
}

/** The store did not respond in time. It is unknown whether it executed the command. */
export class ResponseTimeoutError extends Error {
  /** Applications see this name in the `cause` of events and errors, so it must not change. */
  override readonly name = 'NoAnswer';

  constructor(timeoutMs: number) {
    // A command gets what remains of its caller's time, which may be nothing.
    super(
      timeoutMs < 1
        ? 'no time was left to wait for a response'
        : `no response within ${Math.round(timeoutMs)} ms`,
    );
  }
}

/** The timeout of one renewal or release. A third of the TTL leaves time for two more tries. */
export function commandTimeoutMs(ttlMs: number): number {
  return Math.min(Math.max(ttlMs / 3, 20), 5_000);
}

export type WaitEnd = 'woken' | 'timed-out' | 'aborted';

/** The timeout and the abort signals that end a wait. With an infinite `timeoutMs`, no timer is set. */
export interface WaitLimit {
  readonly timeoutMs: number;
  readonly signals: readonly AbortSignal[];
}

/** Sleeps until the timeout passes or one of the signals aborts. */
export function pause(clock: Clock, limit: WaitLimit): Promise<WaitEnd> {
  return new Promise((resolve) => new Wait(clock, limit, resolve));
}

/** A wait that ends exactly once. It leaves neither a timer nor a listener behind. */
export class Wait {
  readonly #signals: readonly AbortSignal[];
  #timer: Timer | undefined;
  #onEnd: ((how: WaitEnd) => void) | undefined;

  /** @param onEnd is called once. If one of the signals has aborted already, that is before the constructor returns */
  constructor(clock: Scheduler, { timeoutMs, signals }: WaitLimit, onEnd: (how: WaitEnd) => void) {
    this.#signals = signals;
    this.#onEnd = onEnd;
    for (const signal of signals) endWith(signal, this);
    if (signals.some((signal) => signal.aborted)) this.end('aborted');
    else if (timeoutMs < Infinity) this.#timer = clock.schedule(timeoutMs, () => this.end('timed-out'));
  }

  /** Lets the process exit before the timeout. */
  unref(): void {
    this.#timer?.unref?.();
  }

  /**
   * Ends the wait as `woken`. Returns false if it had already ended. The caller should then wake another waiter
   * instead.
   */
  wake(): boolean {
    return this.end('woken');
  }

  /** Ends the wait. Returns false if it had already ended. */
  end(how: WaitEnd): boolean {
    const onEnd = this.#onEnd;
    if (!onEnd) return false;
    this.#onEnd = undefined;
    this.#timer?.cancel();
    for (const signal of this.#signals) leave(signal, this);
    onEnd(how);
    return true;
  }
}

/** Which waits end when a signal aborts. */
const waiting = new WeakMap<AbortSignal, TransientSet<Wait>>();

/**
 * Registers `wait` with `signal`. Thousands of waits may share one signal, so they share one listener. An `AbortSignal`
 * compares each new listener with all existing ones: 20 000 listeners would block the event loop for seconds.
 */
function endWith(signal: AbortSignal, wait: Wait): void {
  const known = waiting.get(signal);
  if (known) return void known.add(wait);
  waiting.set(signal, new TransientSet<Wait>().add(wait));
  signal.addEventListener('abort', endAll, { once: true });
}

/**
 * Unregisters `wait` from `signal`. If it was the last wait, the shared abort listener is removed too, because the
 * signal may live much longer.
 */
function leave(signal: AbortSignal, wait: Wait): void {
  const all = waiting.get(signal);
  if (!all?.delete(wait) || all.size > 0) return;
  waiting.delete(signal);
  signal.removeEventListener('abort', endAll);
}

function endAll(this: AbortSignal): void {
  const all = waiting.get(this);
  waiting.delete(this);
  if (all) endNext(all[Symbol.iterator]());
}

/** Aborts the given waits, a thousand per event-loop iteration, so that other work can run in between. */
function endNext(waits: Iterator<Wait, undefined>): void {
  for (let ended = 0; ended < 1_000; ended += 1) {
    const wait = waits.next().value;
    if (!wait) return;
    wait.end('aborted');
  }
  nextIteration(() => endNext(waits));
}

/**
 * When less than this fraction of a lease's TTL is left, its holder has missed its renewals. A renewal is due when two
 * thirds are left.
 */
const OVERDUE_SHARE = 1 / 2;

/** True if the holder should have renewed its lock by now. It may be dead. */
export function isUnresponsive(remainingMs: number, ttlMs: number): boolean {
  return remainingMs < ttlMs * OVERDUE_SHARE;
}

const SOON_MS = 1_000;

/**
 * When a call that found the key busy should retry, in milliseconds.
 *
 * Work is usually much shorter than the ttl. So if the holder still renews its lease, the key is worth another try after a second. If it
 * does not, it may be dead, and the key is free when its lease ends.
 *
 * @param remainingMs what is left of the holder's lease; null when the store does not report it
 * @param ttlMs the ttl of the call, which is usually that of the holder as well
 */
export function retryBusyAfterMs(remainingMs: number | null, ttlMs: number): number {
  if (remainingMs === null) return SOON_MS;
  return isUnresponsive(remainingMs, ttlMs) ? remainingMs : Math.min(remainingMs, SOON_MS);
}

/** Starts a countdown. The returned function gives the remaining milliseconds, which are negative after the timeout. */
export function countdown(timeoutMs: number): () => number {
  const endsAtMs = performance.now() + timeoutMs;
  return () => endsAtMs - performance.now();
}
