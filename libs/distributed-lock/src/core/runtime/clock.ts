// The `Clock` interface and the system clock, which all code uses for time and timers. Also the process-wide sequence
// number.

import { globalSlot } from './global-slots.js';

/**
 * The clocks and timers of this process. Tests replace them to control time.
 *
 * No store decides anything by these times: stores have clocks of their own.
 */
export interface Clock {
  /** Milliseconds since an arbitrary start. It never jumps, but it may stop while the machine is suspended. */
  monotonicMs(): number;
  /** Milliseconds since 1970. It may jump either way, so it can make us trust a lease for a shorter time, never for a longer one. */
  wallMs(): number;
  /** Runs `run` once, after at least `delayMs`. Until then the timer keeps the process alive, unless its `unref()` is called. */
  schedule(delayMs: number, run: () => void): Timer;
}

/** A timer that {@link Clock.schedule} has set. */
export interface Timer {
  /** Safe to call twice, or after the timer has fired. */
  cancel(): void;
  /** Lets the process end before the timer has fired. */
  unref?(): void;
}

/** One point in time, read from both clocks. */
export interface Instant {
  readonly monotonicMs: number;
  readonly wallMs: number;
}

/**
 * The rest of a wait, or 0 if it is over. Rounding can leave a rest after the wait's timer has fired. A timer for that
 * rest would be due at the same instant, so a loop on a fake clock would never end.
 */
export function restOf(remainingMs: number): number {
  return remainingMs < 0.001 ? 0 : remainingMs;
}

export function readInstant(clock: Clock): Instant {
  return { monotonicMs: clock.monotonicMs(), wallMs: clock.wallMs() };
}

/**
 * The real time, and the timers of Node. This is the default wherever an option is called `clock`.
 *
 * @example
 * const startedAtMs = systemClock.monotonicMs();
 */
export const systemClock: Clock = {
  monotonicMs: () => performance.now(),
  wallMs: () => Date.now(),
  schedule: (delayMs, run) => new NodeTimer(delayMs, run),
};

const sequence = (globalSlot<{ last: number }>('sequence').value ??= { last: 0 });

/** Returns a number that is larger than all earlier ones in this process. It orders events without a clock. */
export function nextSequenceNumber(): number {
  return (sequence.last += 1);
}

/** Node turns a longer delay into 1 ms, so a lease of a month would be renewed without a pause. */
export const MAX_NODE_DELAY_MS = 2 ** 31 - 1;

/** A Node timer that supports longer delays, by chaining several timeouts. */
class NodeTimer implements Timer {
  #timeout: NodeJS.Timeout;
  #keepsAlive = true;

  constructor(delayMs: number, run: () => void) {
    this.#timeout = this.#arm(delayMs, run);
  }

  cancel(): void {
    clearTimeout(this.#timeout);
  }

  unref(): void {
    this.#keepsAlive = false;
    this.#timeout.unref();
  }

  #arm(delayMs: number, run: () => void): NodeJS.Timeout {
    if (delayMs <= MAX_NODE_DELAY_MS) return setTimeout(run, delayMs);
    return setTimeout(() => {
      this.#timeout = this.#arm(delayMs - MAX_NODE_DELAY_MS, run);
      if (!this.#keepsAlive) this.#timeout.unref();
    }, MAX_NODE_DELAY_MS);
  }
}
