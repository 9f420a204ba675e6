// The state of one drain, and the rules that a framework may add to it. `Lifecycle` uses both.

import type { Wait } from '../runtime/wait.js';

/**
 * The state of one cycle in which the service accepts calls, and then shuts down by waiting for them to finish.
 * `Lifecycle.resume()` starts a new cycle.
 */
export class Period {
  /** Ends scheduled work and loops. It aborts with `closing` at the latest. */
  readonly stopping = new AbortController();
  /** Ends the running work that reads `shutdownSignal`. It aborts with `closing` at the latest. */
  readonly overdue = new AbortController();
  readonly closing = new AbortController();
  readonly halfOver = new AbortController();
  /** Ends all long waits. It aborts with `halfOver` at the latest. */
  readonly longWaitsOver = new AbortController();
  /** Ends the long waits of queue jobs. It aborts with `longWaitsOver` at the latest. */
  readonly jobWaitsOver = new AbortController();
  readonly graceOver = new AbortController();
  /** Aborts at the end of a shutdown, after the wait for running work and the cleanup. */
  readonly ended = new AbortController();
  /**
   * When the shutdown began. It uses the system's monotonic clock, so that it can be compared with the arrival of a
   * request.
   */
  closingAtMs = Infinity;
  /** How many pieces of work have begun, including those that have ended. */
  begun = 0;
  active = 0;
  /** The part of `active` that is only an open stream, or a key in use, such as that of a standby or of a lease without work. */
  keys = 0;
  /** The locked calls, and the running requests and queue jobs that have made a call. No drain waits for this count. */
  callers = 0;
  idle: Wait | undefined;
  drained: Promise<void> | undefined;

  readonly leave = (): void => {
    this.active -= 1;
    if (this.active === 0) this.idle?.wake();
  };

  readonly leaveCaller = (): void => {
    this.callers -= 1;
  };

  readonly leaveKey = (): void => {
    this.keys -= 1;
    this.leave();
  };

  endFirstHalf(): void {
    this.halfOver.abort();
    this.endLongWaits();
  }

  endLongWaits(): void {
    this.longWaitsOver.abort();
    this.jobWaitsOver.abort();
  }
}

/** Defers new work, so that the running calls can come to an end before the drain has begun. */
export interface CallGate {
  /** When it closed for the first time, by the clock of the requests' arrival times. */
  readonly closedAtMs: number;
  /** Resolves when the current call may go on, and rejects if it must not start. `signals` end the wait. */
  pass(signals: readonly AbortSignal[]): Promise<void>;
}

/** The rules of a drain that admits new calls. They must make it end although calls keep coming. */
export interface DrainPolicy {
  /** Called at the start of each locked or idempotent call, in its async context. */
  noteCall(): void;
  /** During a drain, returns what the current call of new work must wait for, if anything. `signals` end that wait. */
  deferCall(period: Period, signals: readonly AbortSignal[]): Promise<unknown> | undefined;
  /** Call it when the work of a call begins. The returned function notes how long that took, if a shutdown has begun by then. */
  timeWork(kindOf: () => string): () => void;
  /** True if the last work of this kind took longer than the time that the shutdown has left. */
  isTooSlow(kindOf: () => string): boolean;
  /** Waits up to `graceMs` for the work of `period`, and calls its `endFirstHalf()` halfway. */
  waitForWork(period: Period, graceMs: number): Promise<void>;
}
