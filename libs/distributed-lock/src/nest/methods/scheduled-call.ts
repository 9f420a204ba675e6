// Defines the hidden argument that marks a call as a tick of a schedule. jobs/nest/schedules.ts creates it, and invoke.ts
// removes it.

import { randomUUID } from 'node:crypto';

/** A run that a schedule has planned. */
export interface PlannedRun {
  readonly plannedAt: Date;
  /** The time until the next run, in milliseconds. */
  readonly everyMs: number;
}

/**
 * Continues a scheduled call into `@Locked`. `beforeBody` is called once the method has its locks, and throws if the
 * method must not start.
 */
type ContinueCall = (args: readonly unknown[], beforeBody?: () => void) => unknown;

type RunTick = (args: readonly unknown[], proceed: ContinueCall) => Promise<unknown>;
type OuterCall = (call: () => unknown) => Promise<void>;

const runningCalls = new Map<unknown, ScheduledCall>();

const BRAND = Symbol.for('nestjs-distributed-lock/scheduled-call');

/**
 * The last argument of a `@Locked` method that a schedule has called. A direct call has none, and always runs.
 *
 * The tick is claimed only when this argument reaches our wrapper, because decorators above `@Locked` may set the
 * tenant or the arguments of the key.
 */
export class ScheduledCall {
  /** Also true for instances from another copy of the package. */
  static [Symbol.hasInstance](value: unknown): boolean {
    return typeof value === 'object' && value !== null && BRAND in value;
  }

  /**
   * Returns `value` if it is a `ScheduledCall`, or the original if it is a clone of one. A clone is recognized only
   * during {@link track}.
   */
  static from(value: unknown): ScheduledCall | undefined {
    if (value instanceof ScheduledCall) return value;
    if (runningCalls.size === 0 || typeof value !== 'object' || value === null) return undefined;
    return runningCalls.get(Object.getOwnPropertyDescriptor(value, 'scheduledCallId')?.value);
  }

  readonly [BRAND] = true;
  /**
   * Identifies this call in a clone. It is the only field that `structuredClone()` and `JSON.stringify()` see, because
   * they cannot copy functions.
   */
  readonly scheduledCallId = randomUUID();
  readonly #runTick: RunTick;
  readonly #outerCall: OuterCall;
  #hasArrived = false;

  constructor(runTick: RunTick, outerCall: OuterCall) {
    this.#runTick = runTick;
    this.#outerCall = outerCall;
  }

  /** True once the decorators above `@Locked` have passed this argument on to it. */
  get hasArrived(): boolean {
    return this.#hasArrived;
  }

  /** Runs `work`. Until it ends, {@link from} recognizes a clone of this argument that a decorator has passed on. */
  async track(work: () => Promise<void>): Promise<void> {
    runningCalls.set(this.scheduledCallId, this);
    try {
      await work();
    } finally {
      runningCalls.delete(this.scheduledCallId);
    }
  }

  /**
   * Runs `call`, which invokes the method with all its decorators, so that the tick learns whether the outermost
   * decorator returned or threw.
   */
  outerCall(call: () => unknown): Promise<void> {
    return this.#outerCall(call);
  }

  /**
   * Continues the call if this replica holds the tick. A retry decorator above `@Locked` causes one call per try.
   */
  run(...call: Parameters<RunTick>): Promise<unknown> {
    this.#hasArrived = true;
    return this.#runTick(...call);
  }
}
