// The state of one drain, and the rules that a framework may add to it. `Lifecycle` uses both.

import type { Wait } from '../runtime/wait.js';

/**
 * The state of one cycle in which the service accepts calls, and then shuts down by waiting for them to finish.
 * `Lifecycle.resume()` starts a new cycle.
 */
export class Period {
  readonly closing = new AbortController();
  readonly halfOver = new AbortController();
  /** Ends the long waits of queue jobs. It aborts with `halfOver` at the latest. */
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
  idle: Wait | undefined;
  drained: Promise<void> | undefined;

  readonly leave = (): void => {
    this.active -= 1;
    if (this.active === 0) this.idle?.wake();
  };

  endFirstHalf(): void {
    this.halfOver.abort();
    this.jobWaitsOver.abort();
  }
}

/** The rules of a drain that admits new calls. They must make it end although calls keep coming. */
export interface DrainPolicy {
  /** Called at the start of each locked or idempotent call, in its async context. */
  noteCall(): void;
  /** During a drain, returns what the current call of new work must wait for, if anything. `signals` end that wait. */
  holdBack(period: Period, signals: readonly AbortSignal[]): Promise<unknown> | undefined;
  /** Call it when the work of a call begins. The returned function notes how long that took, if a shutdown has begun by then. */
  timeWork(kindOf: () => string): () => void;
  /** True if the last work of this kind took longer than the time that the shutdown has left. */
  isTooSlow(kindOf: () => string): boolean;
  /** Waits up to `graceMs` for the work of `period`, and calls its `endFirstHalf()` halfway. */
  waitForWork(period: Period, graceMs: number): Promise<void>;
}
