// One Node timer for all deadlines: the timeouts of commands, and the next renewal. Nearly all of them are cancelled,
// and creating and clearing a timer for each is a large part of the cost of a short lock.

import { captureContext } from './captured-context.js';
import { type Clock, MAX_NODE_DELAY_MS, systemClock, type Timer } from './clock.js';
import { AsyncResource } from './platform.js';
import { type Place, TransientList } from './transient-collections.js';

export type Scheduler = Pick<Clock, 'schedule'>;

// Captured at import, so that deadlines that are already set still fire if a test installs fake timers later.
const { setTimeout: setNodeTimer, clearTimeout: clearNodeTimer } = globalThis;
const nowMs = performance.now.bind(performance);
// eslint-disable-next-line @typescript-eslint/unbound-method -- it is only compared
const scheduleOfSystem = systemClock.schedule;
/** True if Jest, Vitest or Sinon had already installed fake timers when this file was imported. */
export const wasFakeAtImport = 'clock' in setNodeTimer || '_isMockFunction' in setNodeTimer;

/**
 * Returns a scheduler for timers that are usually cancelled, which share one Node timer. With a custom clock or fake
 * timers, it returns the clock itself.
 *
 * @param keepsAlive whether a pending timer keeps the process alive. Pass false if the caller calls `unref()` on each
 * timer
 */
export function deadlinesOf(clock: Clock, keepsAlive = false): Scheduler {
  if (clock.schedule !== scheduleOfSystem || setTimeout !== setNodeTimer || wasFakeAtImport) return clock;
  return keepsAlive ? KEEPING_ALIVE : IN_BACKGROUND;
}

const KEEPING_ALIVE: Scheduler = { schedule: (delayMs, run) => new Deadline(delayMs, run, true) };
const IN_BACKGROUND: Scheduler = { schedule: (delayMs, run) => new Deadline(delayMs, run, false) };

/** One entry of the shared timer. Like a Node timer, its callback runs in the async context in which it was set. */
class Deadline extends AsyncResource implements Timer {
  readonly atMs: number;
  readonly place: Place<Deadline>;

  constructor(
    delayMs: number,
    readonly run: () => void,
    readonly keepsAlive: boolean,
  ) {
    super('Deadline', { requireManualDestroy: true });
    this.atMs = nowMs() + delayMs;
    this.place = shared.add(this);
  }

  cancel(): void {
    shared.remove(this);
  }

  /** Whether this deadline keeps the process alive. Test runners call it when they look for open handles. */
  hasRef(): boolean {
    return this.keepsAlive && this.place.member !== undefined;
  }
}

/**
 * The single Node timer behind all deadlines. Cancelling a deadline does not clear the timer, which saves that cost for
 * each command. So the timer sometimes fires with nothing due.
 */
class SharedTimer {
  readonly #deadlines = new TransientList<Deadline>();
  /**
   * An async context that belongs to no call, in which the timer is set. The timer outlives the call that sets it, and
   * would otherwise keep that call's async context in memory.
   */
  readonly #outsideCalls = captureContext('Deadlines');
  #timeout: NodeJS.Timeout | undefined;
  #armedForMs = Infinity;
  #keepingAlive = 0;

  add(deadline: Deadline): Place<Deadline> {
    const place = this.#deadlines.add(deadline);
    if (deadline.keepsAlive && this.#keepingAlive++ === 0) this.#timeout?.ref?.();
    if (deadline.atMs < this.#armedForMs) this.#arm(deadline.atMs);
    return place;
  }

  /** Returns false if the deadline has already fired or been cancelled. */
  remove(deadline: Deadline): boolean {
    if (!this.#deadlines.delete(deadline.place)) return false;
    if (deadline.keepsAlive && --this.#keepingAlive === 0) this.#timeout?.unref?.();
    deadline.emitDestroy();
    return true;
  }

  #arm(atMs: number): void {
    clearNodeTimer(this.#timeout);
    this.#armedForMs = atMs;
    this.#timeout = undefined;
    if (atMs === Infinity) return;
    const delayMs = Math.min(Math.max(1, Math.ceil(atMs - nowMs())), MAX_NODE_DELAY_MS);
    this.#timeout = this.#outsideCalls.runInAsyncScope(() => setNodeTimer(() => this.#fire(), delayMs));
    if (this.#keepingAlive === 0) this.#timeout.unref?.();
  }

  #fire(): void {
    const firedAtMs = nowMs();
    const due = [...this.#deadlines].filter(({ atMs }) => atMs <= firedAtMs);
    try {
      for (const deadline of due.sort((one, other) => one.atMs - other.atMs))
        deadline.runInAsyncScope(() => this.remove(deadline) && deadline.run());
    } finally {
      // Re-arm even if a callback has thrown. The remaining due deadlines then fire at once.
      let earliestMs = Infinity;
      for (const { atMs } of this.#deadlines) earliestMs = Math.min(earliestMs, atMs);
      this.#arm(earliestMs);
    }
  }
}

const shared = new SharedTimer();
