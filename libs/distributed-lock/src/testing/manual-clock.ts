// A fake `Clock`, which tests advance explicitly. The entry point `/testing` exports it.

import { nextIteration, type Clock } from '../core/index.js';

interface Scheduled {
  readonly atMs: number;
  readonly run: () => void;
}

/**
 * A clock that moves only when your test advances it. Timers then fire in their order.
 *
 * Give it to `LockService`, to the module and to `memoryStore()`, so that the lease and the store agree on
 * the time.
 *
 * @example
 * const clock = new ManualClock();
 * const locks = new LockService({ stores: { default: memoryStore({ clock }) }, clock });
 * const lease = await locks.acquire('invoice:42', { maxHoldMs: 60_000 });
 * await clock.advance(60_000);
 * expect(lease.state.kind).toBe('lease-lost');
 */
export class ManualClock implements Clock {
  #monotonicMs = 0;
  #wallMs: number;
  /** In the order in which they fire. */
  readonly #scheduled: Scheduled[] = [];

  constructor(wallMs = 1_700_000_000_000) {
    this.#wallMs = wallMs;
  }

  monotonicMs(): number {
    return this.#monotonicMs;
  }

  wallMs(): number {
    return this.#wallMs;
  }

  schedule(delayMs: number, run: () => void): ReturnType<Clock['schedule']> {
    const atMs = this.#monotonicMs + delayMs;
    const scheduled = { atMs: Number.isNaN(atMs) ? Infinity : atMs, run }; // NaN would break the order
    this.#scheduled.splice(this.#countDue(scheduled.atMs), 0, scheduled);
    return {
      cancel: () => {
        const index = this.#scheduled.indexOf(scheduled);
        if (index >= 0) this.#scheduled.splice(index, 1);
      },
    };
  }

  /** The number of pending timers. It is 0 once everything has ended. */
  get armed(): number {
    return this.#scheduled.length;
  }

  /** Advances both clocks, and fires the timers that are due. Promises settle between timers. */
  async advance(ms: number): Promise<void> {
    const untilMs = this.#monotonicMs + ms;
    await settle();
    while (this.#countDue(untilMs) > 0) {
      const next = this.#scheduled.shift() as Scheduled;
      this.block(Math.max(0, next.atMs - this.#monotonicMs));
      next.run();
      await settle();
    }
    this.block(untilMs - this.#monotonicMs);
  }

  /** Advances both clocks without firing a timer, as if the process had been paused or the event loop blocked. */
  block(ms: number): void {
    this.#monotonicMs += ms;
    this.#wallMs += ms;
  }

  /** Moves only the wall clock, as when a machine was suspended, or its time is adjusted. */
  stepWall(ms: number): void {
    this.#wallMs += ms;
  }

  #countDue(untilMs: number): number {
    let [low, high] = [0, this.#scheduled.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.#scheduled[middle] as Scheduled).atMs <= untilMs) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

/** Waits for one event-loop tick, which is enough for promise chains that need no timer. */
function settle(): Promise<void> {
  return new Promise((resolve) => nextIteration(resolve));
}
