import type { Clock, Timer } from '../../libs/distributed-lock/src/core/index.js';
import { Dice, seedOf } from './dice.js';
import { bound } from './jobs.js';
import type { Happening, World } from './world.js';

/** 2026-01-01, for the wall clocks. */
const EPOCH_MS = 1_767_225_600_000;

/** How a clock of this world is wrong. */
export interface ClockError {
  /** 1.002: it gains 2 ms in each second. */
  readonly rate: number;
  readonly offsetMs: number;
}

/**
 * A machine with one process. It can be stopped, put to sleep, killed and cut off. Nothing runs on a machine that is stopped, but its clocks
 * go on. After a kill, the next process begins with a new {@link life}.
 */
export class Machine {
  /** Counts the processes that this machine has had. */
  life = 1;
  isDead = false;
  wallJumpMs = 0;
  /** Nothing leaves the machine, and nothing comes in, until this time. */
  cutUntilMs = 0;
  /** Counts what the machine has sent. Faults are tied to it. */
  sent = 0;
  /** Chance inside of the program: jitter, owner ids, and what its users do. */
  readonly dice: Dice;
  readonly clock: Clock;
  #stoppedUntilMs = 0;
  /** When it was last stopped. Since then, it has received every message that arrived. */
  wokeAtMs = 0;
  /** How long the monotonic clock has stood still before. */
  #sleptMs = 0;
  /** Since when it stands still. */
  #asleepSinceMs: number | undefined;
  /** What would have happened while it was stopped. */
  #missed: (() => void)[] = [];

  constructor(
    readonly world: World,
    readonly index: number,
    seed: number,
    private readonly error: ClockError,
  ) {
    this.dice = new Dice(seedOf(seed, index, 1));
    this.clock = {
      monotonicMs: () => ((this.#asleepSinceMs ?? world.nowMs) - this.#sleptMs) * error.rate + error.offsetMs,
      wallMs: () => EPOCH_MS + world.nowMs * error.rate + error.offsetMs + this.wallJumpMs,
      schedule: (delayMs, run) => this.#schedule(delayMs, run),
    };
  }

  /** The name of the present process, as the lock service receives it. */
  get name(): string {
    return `m${this.index + 1}.${this.life}`;
  }

  get isStopped(): boolean {
    return this.world.nowMs < this.#stoppedUntilMs;
  }

  get isCutOff(): boolean {
    return this.world.nowMs < this.cutUntilMs;
  }

  /** Something reaches the process from outside. If it is stopped, it learns of it later; if it dies, never. */
  deliver(delayMs: number, run: () => void, counts = true): Happening {
    const { life } = this;
    const arrive = (): void => {
      if (life !== this.life) return;
      if (this.isStopped) return void this.#missed.push(arrive);
      this.world.machine = this;
      run();
    };
    return this.world.after(delayMs, arrive, counts);
  }

  sleep(delayMs: number): Promise<void> {
    return new Promise((resolve) => this.deliver(delayMs, resolve));
  }

  /** @param isAsleep the monotonic clock stands still as well, as on a laptop whose lid is closed */
  stop(forMs: number, isAsleep = false): void {
    const { nowMs } = this.world;
    if (this.isDead) return;
    if (isAsleep) this.#asleepSinceMs ??= nowMs;
    this.#stoppedUntilMs = Math.max(this.#stoppedUntilMs, nowMs + forMs);
    this.world.after(forMs, () => this.#wake());
  }

  kill(): void {
    this.life += 1;
    this.isDead = true;
    this.#missed = [];
    this.wakeNow();
  }

  /** Ends a stop before its time. */
  wakeNow(): void {
    this.#stoppedUntilMs = 0;
    this.#wake();
  }

  /** Either timers or messages come first: Node may be at any place of its loop. */
  #wake(): void {
    if (this.isStopped) return;
    this.wokeAtMs = this.world.nowMs;
    if (this.#asleepSinceMs !== undefined) this.#sleptMs += this.wokeAtMs - this.#asleepSinceMs;
    this.#asleepSinceMs = undefined;
    const missed = this.#missed;
    this.#missed = [];
    if (missed.length > 1 && this.dice.chance(0.3)) missed.reverse();
    for (const run of missed) this.world.after(0, run);
  }

  #schedule(delayMs: number, run: () => void): Timer {
    const dueMs = this.clock.monotonicMs() + delayMs;
    const mine = bound(run);
    let next: Happening | undefined;
    const arm = (leftMs: number): void => {
      // Timers of Node fire a little too early or too late.
      next = this.deliver(leftMs / this.error.rate + this.dice.between(-0.4, 1), () => {
        const stillMs = dueMs - this.clock.monotonicMs();
        if (stillMs > 1) return arm(stillMs); // the machine has slept
        next = undefined;
        mine();
      });
    };
    arm(delayMs);
    return {
      cancel: () => {
        if (next) next.run = undefined;
        next = undefined;
      },
      unref: () => undefined,
    };
  }
}
