// Defines the hidden argument that marks a call as a tick of a schedule. boot/job.ts creates it, and invoke.ts
// removes it.

/** A run that a schedule has planned. */
export interface PlannedRun {
  readonly plannedAt: Date;
  /** The time until the next run, in milliseconds. */
  readonly everyMs: number;
}

/** Continues the call. `beforeBody` is called once the method has its locks, and throws if it must not start. */
export type ContinueCall = (args: readonly unknown[], beforeBody?: () => void) => unknown;

type RunTick = (args: readonly unknown[], proceed: ContinueCall) => Promise<unknown>;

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

  readonly [BRAND] = true;
  #hasArrived = false;

  constructor(
    readonly planned: PlannedRun,
    private readonly runTick: RunTick,
    /** Surrounds the call of the outermost decorator. */
    readonly outerCall: (call: () => unknown) => Promise<void>,
  ) {}

  /** False if a decorator above ours has dropped the argument. Then each process has run the method. */
  get hasArrived(): boolean {
    return this.#hasArrived;
  }

  /** Continues the call if this replica holds the tick. A retry above `@Locked` calls it once for each attempt. */
  run(...call: Parameters<RunTick>): Promise<unknown> {
    this.#hasArrived = true;
    return this.runTick(...call);
  }
}
