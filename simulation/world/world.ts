import { drain, forgetAll, fromOutside } from './jobs.js';
import type { Dice } from './dice.js';

/** Something that will happen. */
export interface Happening {
  readonly atMs: number;
  readonly order: number;
  /** Undefined once it was called off. */
  run: (() => void) | undefined;
  /** False for what only keeps the simulation going, and does not count as an event. */
  readonly counts: boolean;
}

/** The machine that a program runs on, as far as the world needs to know it. */
export interface Host {
  readonly dice: Dice;
  /** Runs `run` later, unless the program has ended by then. */
  deliver(delayMs: number, run: () => void, counts?: boolean): Happening;
}

/** True time, which no program of this world can see, and everything that will happen. */
export class World {
  nowMs = 0;
  /**
   * How much has happened: messages that were sent, carried out or responded to, timers that fired, steps of work. Quiet time does not count.
   */
  events = 0;
  /** Differs if anything in the run differs. */
  trace = 0;
  /** The machine whose program runs now. Undefined while a server is at work. */
  machine: Host | undefined;
  /** Set when the run is over before its time. */
  isOver = false;
  #order = 0;
  readonly #heap: Happening[] = [];

  /** @param onUnhandled called with the reason of an unhandled rejection */
  constructor(private readonly onUnhandled: (cause: unknown) => void) {
    forgetAll();
  }

  after(delayMs: number, run: () => void, counts = true): Happening {
    const happening = { atMs: this.nowMs + Math.max(0, delayMs), order: this.#order++, run, counts };
    const heap = this.#heap;
    let i = heap.push(happening) - 1;
    while (i > 0) {
      const parent = (i - 1) >> 1;
      const above = heap[parent] as Happening;
      if (isBefore(above, happening)) break;
      heap[i] = above;
      i = parent;
    }
    heap[i] = happening;
    return happening;
  }

  runUntil(endMs: number): void {
    const heap = this.#heap;
    while (!this.isOver && heap.length > 0 && (heap[0] as Happening).atMs <= endMs) {
      const { atMs, order, run, counts } = this.#takeFirst();
      if (!run) continue;
      this.nowMs = atMs;
      if (counts) this.events += 1;
      this.trace = Math.imul(this.trace ^ order ^ (atMs * 1_024), 0x01000193);
      this.perform(run);
    }
    if (!this.isOver) this.nowMs = Math.max(this.nowMs, endMs);
  }

  /** Runs `run`, and all that follows from it at this moment. */
  perform(run: () => void): void {
    this.machine = undefined;
    fromOutside(run);
    for (const cause of drain()) this.onUnhandled(cause);
  }

  #takeFirst(): Happening {
    const heap = this.#heap;
    const first = heap[0] as Happening;
    const last = heap.pop() as Happening;
    if (heap.length === 0) return first;
    let i = 0;
    for (;;) {
      let child = 2 * i + 1;
      if (child >= heap.length) break;
      const right = heap[child + 1];
      if (right && isBefore(right, heap[child] as Happening)) child += 1;
      const below = heap[child] as Happening;
      if (isBefore(last, below)) break;
      heap[i] = below;
      i = child;
    }
    heap[i] = last;
    return first;
  }
}

function isBefore(one: Happening, other: Happening): boolean {
  return one.atMs < other.atMs || (one.atMs === other.atMs && one.order < other.order);
}
