import { systemClock, type Clock, type Timer } from './clock.js';
import { nextTurn } from './platform.js';

const NO_SIGNALS: readonly AbortSignal[] = [];

/** What comes of a command. `read` and `recover` do what `then()` behind the command would do, but without another promise. */
export interface CommandOptions<Answer, Result = Answer> {
  /** End the wait for the answer. */
  readonly signals?: readonly AbortSignal[];
  /** Makes the result out of the answer. */
  readonly read?: (answer: Answer) => Result;
  /** Makes the result out of a failure, also of {@link read}; or throws the error to reject with. */
  readonly recover?: (cause: unknown) => Result;
}

/**
 * Waits for the answer to `command` for up to `timeoutMs`, whatever limits the driver has. It only stops waiting: the command itself goes
 * on, and a late answer is dropped. To stop the command as well, use {@link withDeadline}.
 *
 * @throws {NoAnswer} after `timeoutMs`, and when one of `signals` aborts
 */
export function withinTime<Answer, Result = Answer>(
  clock: Clock,
  timeoutMs: number,
  command: () => Promise<Answer>,
  { signals = NO_SIGNALS, read = asItIs, recover = rethrow }: CommandOptions<Answer, Result> = {},
): Promise<Result> {
  const answer = promiseOf(command);
  const readOrRecover = (said: Answer): Result => {
    try {
      return read(said);
    } catch (cause) {
      return recover(cause);
    }
  };
  if (timeoutMs === Infinity && signals.length === 0) return answer.then(readOrRecover, recover);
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
    const giveUp = (): void => settle(recover, new NoAnswer(timeoutMs));
    // The command is on its way by now, so the timer delays nobody. For the next turn, see onResponseTimeout().
    const limit = new Wait(clock, { timeoutMs, signals }, (end) => {
      if (end === 'timed-out') nextTurn(giveUp);
      else if (end === 'aborted') giveUp();
    });
    limit.unref(); // the connection on which the answer comes keeps the process alive
    answer.then(
      (said) => {
        limit.wake();
        settle(readOrRecover, said);
      },
      (cause: unknown) => {
        limit.wake();
        settle(recover, cause);
      },
    );
  });
}

/**
 * Calls `giveUp` after `timeoutMs`, unless the function that this returns was called before: there is an answer. The answer need not be read
 * yet. If the process was stopped or busy, Node runs the timer first, and then reads what has come meanwhile.
 */
export function onResponseTimeout(timeoutMs: number, giveUp: () => void): () => void {
  let isAnswered = false;
  const timer = systemClock.schedule(timeoutMs, () => nextTurn(() => isAnswered || giveUp()));
  timer.unref?.(); // the connection on which the answer comes keeps the process alive
  return () => {
    isAnswered = true;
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

function asItIs<Answer, Result>(answer: Answer): Result {
  return answer as unknown as Result;
}

function rethrow(cause: unknown): never {
  throw cause;
}

/**
 * Stops `work` after `timeoutMs` through the signal that it gets. It is for stores whose driver takes such a signal.
 *
 * @throws {NoAnswer} its time is over
 */
export async function withDeadline<T>(
  timeoutMs: number,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const deadline = new AbortController();
  const answered = onResponseTimeout(timeoutMs, () => deadline.abort());
  try {
    return await work(deadline.signal);
  } catch (error) {
    throw deadline.signal.aborted ? new NoAnswer(timeoutMs) : error;
  } finally {
    answered();
  }
}

/** The store did not answer in time. Nobody knows whether it did what was asked. */
export class NoAnswer extends Error {
  override readonly name = 'NoAnswer';

  constructor(timeoutMs: number) {
    super(`no response within ${Math.round(timeoutMs)} ms`);
  }
}

/** How long one renewal or release may take before it counts as unanswered. A third of the ttl leaves time for two more tries. */
export function commandTimeoutMs(ttlMs: number): number {
  return Math.min(Math.max(ttlMs / 3, 20), 5_000);
}

export type WaitEnd = 'woken' | 'timed-out' | 'aborted';

/** What may end a wait from outside. With an infinite `timeoutMs`, no timer is set. */
export interface WaitLimit {
  readonly timeoutMs: number;
  readonly signals: readonly AbortSignal[];
}

/** Waits until the limit ends it. */
export function pause(clock: Clock, limit: WaitLimit): Promise<WaitEnd> {
  return new Promise((resolve) => new Wait(clock, limit, resolve));
}

/** A wait that ends exactly once. It leaves neither a timer nor a listener behind. */
export class Wait {
  readonly #signals: readonly AbortSignal[];
  #timer: Timer | undefined;
  #onEnd: ((how: WaitEnd) => void) | undefined;

  /** @param onEnd is called once. If one of the signals has aborted already, that is before the constructor returns */
  constructor(clock: Clock, { timeoutMs, signals }: WaitLimit, onEnd: (how: WaitEnd) => void) {
    this.#signals = signals;
    this.#onEnd = onEnd;
    for (const signal of signals) endWith(signal, this);
    if (signals.some((signal) => signal.aborted)) this.end('aborted');
    else if (timeoutMs < Infinity) this.#timer = clock.schedule(timeoutMs, () => this.end('timed-out'));
  }

  /** Lets the process end before the time is over. */
  unref(): void {
    this.#timer?.unref?.();
  }

  /** False if the wait had ended before. Then this waiter does not take what you wake it for, and somebody else may. */
  wake(): boolean {
    return this.end('woken');
  }

  /** False if the wait had ended before. */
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
const waiting = new WeakMap<AbortSignal, Set<Wait>>();

/**
 * Thousands of waits may end with one signal, so the signal gets a single listener for all of them. It compares each new listener with all
 * that it has: 20 000 listeners would stop the event loop for seconds.
 */
function endWith(signal: AbortSignal, wait: Wait): void {
  const known = waiting.get(signal);
  if (known) return void known.add(wait);
  waiting.set(signal, new Set([wait]));
  signal.addEventListener('abort', endAll, { once: true });
}

/** The last wait takes the listener away, because the signal may live much longer. */
function leave(signal: AbortSignal, wait: Wait): void {
  const all = waiting.get(signal);
  if (!all?.delete(wait) || all.size > 0) return;
  waiting.delete(signal);
  signal.removeEventListener('abort', endAll);
}

function endAll(this: AbortSignal): void {
  const all = waiting.get(this);
  waiting.delete(this);
  if (all) endNext(all.values());
}

/** Ends a thousand waits in each turn of the event loop, so that other work can go on between them. */
function endNext(waits: Iterator<Wait, undefined>): void {
  for (let ended = 0; ended < 1_000; ended += 1) {
    const wait = waits.next().value;
    if (!wait) return;
    wait.end('aborted');
  }
  nextTurn(() => endNext(waits));
}

/** When less than this share of a lease is left, its holder has missed its renewals. They are due when two thirds are left. */
const SILENT_SHARE = 1 / 2;

/** True if the holder should have renewed its lock by now. It may be dead. */
export function isSilent(remainingMs: number, ttlMs: number): boolean {
  return remainingMs < ttlMs * SILENT_SHARE;
}

const SOON_MS = 1_000;

/**
 * When a call that met a busy key should come again, in milliseconds.
 *
 * Work is usually much shorter than the ttl. So if the holder still renews its lease, the key is worth another try after a second. If it
 * does not, it may be dead, and the key is free when its lease ends.
 *
 * @param remainingMs what is left of the holder's lease; null when the store cannot tell
 * @param ttlMs the ttl of the call, which is usually that of the holder as well
 */
export function retryBusyAfterMs(remainingMs: number | null, ttlMs: number): number {
  if (remainingMs === null) return SOON_MS;
  return isSilent(remainingMs, ttlMs) ? remainingMs : Math.min(remainingMs, SOON_MS);
}
