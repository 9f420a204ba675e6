// Delays fence raises while the application's connection pool is saturated, so that they share one statement.
// `FenceRaises` has one for its database.

import { clearTimeout, setTimeout } from 'node:timers';

import { type Clock, type Timer, Wait, type WaitLimit } from '../../core/index.js';

/** The state of the application's connection pool. */
export interface PoolLoad {
  /** The most connections that the pool opens. */
  readonly size: number;
  /** How many requests are waiting for a free connection. */
  readonly queued: number;
}

/** Returns undefined if the load is unknown. The pool then counts as not saturated. */
export type ReadPoolLoad = () => PoolLoad | undefined;

/** The longest that a fence raise is delayed to share a statement with other raises. */
const MAX_DELAY_MS = 40;
/** The most raises that wait to share one statement. A larger group would save little more. */
const GROUP_SIZE = 16;
/** How often a waiting group checks whether the pool's queue has emptied. */
const POLL_MS = 5;

/** The pool runs in real time, even if a test has given the lock service a manual clock. */
const REAL_TIMERS: Pick<Clock, 'schedule'> = {
  schedule(delayMs, run) {
    const timeout = setTimeout(run, delayMs);
    return { cancel: () => clearTimeout(timeout) };
  },
};

/**
 * Groups fence raises while the application's pool is saturated, which means at least as many queued requests as
 * connections. The work of a new lock owner would only wait in that queue, so delaying its raise costs no throughput.
 * All raises of a group are sent when the group is full, when the pool's queue is empty, or when one of the waiting
 * calls reaches its time limit.
 */
export class RaiseGathering {
  #group: Wait[] = [];
  #poll: Timer | undefined;

  constructor(
    private readonly poolLoad: ReadPoolLoad,
    private readonly timers = REAL_TIMERS,
  ) {}

  /**
   * Resolves when the raise should be sent, and never rejects. Undefined if it should be sent at once.
   *
   * @param limitOf how long the call may be delayed. It is only called if the pool is saturated
   */
  join(limitOf: () => WaitLimit): Promise<void> | undefined {
    const load = this.poolLoad();
    if (load && load.queued >= load.size && this.#group.length + 1 < GROUP_SIZE) {
      const { timeoutMs, signals } = limitOf();
      if (timeoutMs >= 1 && !signals.some(({ aborted }) => aborted))
        return this.#wait({ timeoutMs: Math.min(timeoutMs, MAX_DELAY_MS), signals });
    }
    this.#releaseGroup(); // This fence raise sends a statement anyway, so let the waiting raises share it.
    return undefined;
  }

  #wait(limit: WaitLimit): Promise<void> {
    if (this.#group.length === 0) this.#schedulePoll();
    return new Promise((resolve) => {
      const onEnd = (): void => {
        resolve();
        this.#releaseGroup();
      };
      this.#group.push(new Wait(this.timers, limit, onEnd));
    });
  }

  #schedulePoll(): void {
    this.#poll = this.timers.schedule(POLL_MS, () => {
      if ((this.poolLoad()?.queued ?? 0) > 0) this.#schedulePoll();
      else this.#releaseGroup();
    });
  }

  #releaseGroup(): void {
    const group = this.#group;
    this.#group = [];
    this.#poll?.cancel();
    this.#poll = undefined;
    for (const wait of group) wait.wake();
  }
}
