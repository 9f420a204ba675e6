// Virtual time for whole Nest applications. Each timer belongs to a process, which can be paused, cut off or killed.
import { AsyncResource } from 'node:async_hooks';

import { Dice } from '../world/dice.js';

export class SimulatedProcess {
  isDead = false;
  pausedUntilMs = 0;
  cutOffUntilMs = 0;

  /** @param skewMs how far its wall clock is ahead */
  constructor(
    readonly name: string,
    public skewMs = 0,
  ) {}
}

class Timer {
  atMs = 0;
  readonly context = new AsyncResource('SimulatedTimer');

  constructor(
    readonly owner: SimulatedProcess | undefined,
    readonly run: () => unknown,
    readonly everyMs?: number,
  ) {}

  ref(): this {
    return this;
  }

  unref(): this {
    return this;
  }
}

export class VirtualTime {
  nowMs = 0;
  /** The process whose code is running. Undefined for the stores and the story itself. */
  current: SimulatedProcess | undefined;
  #timers: Timer[] = [];
  #dice = new Dice(0);

  reset(nowMs: number, seed: number): void {
    [this.nowMs, this.current, this.#timers, this.#dice] = [nowMs, undefined, [], new Dice(seed)];
  }

  after(delayMs: number, owner: SimulatedProcess | undefined, run: () => unknown, everyMs?: number): Timer {
    return this.#arm(new Timer(owner, run, everyMs), this.nowMs + Math.max(0, Math.ceil(delayMs)));
  }

  /** Fires the timers in order. All promises that one has resolved run before the next. */
  async advance(ms: number, isOver: () => boolean = () => false): Promise<void> {
    const untilMs = this.nowMs + ms;
    for (let timer = this.#timers[0]; timer && timer.atMs <= untilMs; timer = this.#timers[0]) {
      this.#timers.shift();
      this.nowMs = timer.atMs;
      const { owner, everyMs } = timer;
      if (owner?.isDead) continue;
      if (owner && owner.pausedUntilMs > this.nowMs) {
        this.#arm(timer, owner.pausedUntilMs);
        continue;
      }
      if (everyMs) this.#arm(timer, this.nowMs + everyMs);
      this.current = owner;
      timer.context.runInAsyncScope(timer.run);
      await new Promise(setImmediate);
      if (isOver()) return;
    }
    this.nowMs = untilMs;
  }

  /** What the bundled code finds in place of Node's clocks, timers and randomness. */
  globals(): Record<string, unknown> {
    const wallMs = (): number => this.nowMs + (this.current?.skewMs ?? 0);
    const cancel = (timer: Timer): void => {
      const index = this.#timers.indexOf(timer);
      if (index >= 0) this.#timers.splice(index, 1);
    };
    const setTimeout = (run: () => void, ms = 1): Timer => this.after(Math.max(1, ms), this.current, run);
    return {
      // `clock` marks the timers as fake. Otherwise the replicas would share one timer of the library.
      setTimeout: Object.assign(setTimeout, { clock: this }),
      setInterval: (run: () => void, ms: number) => this.after(ms, this.current, run, ms),
      setImmediate: (run: () => void) => this.after(0, this.current, run),
      clearTimeout: cancel,
      clearInterval: cancel,
      performance: { now: () => this.nowMs, eventLoopUtilization: () => ({ active: 0 }) },
      simulatedWallMs: wallMs,
      simulatedRandom: () => this.#dice.next(),
    };
  }

  #arm(timer: Timer, atMs: number): Timer {
    timer.atMs = atMs;
    this.#timers.splice(this.#timers.findLastIndex((one) => one.atMs <= atMs) + 1, 0, timer);
    return timer;
  }
}
