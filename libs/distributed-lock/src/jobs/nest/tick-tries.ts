// Holds a tick for as long as the decorators above `@Locked` may call the method again, as a retry does. `Job` creates a
// `WrappedRun` for each timer call of a decorated method. See docs/adr/0023-scheduled-ticks-and-leader-terms.md.

import { AsyncResource } from 'node:async_hooks';

import { didNotRun, errorOfStartedWork, pause, type Clock } from '../../core/index.js';
import type { HeldTick } from '../scheduling/index.js';

/** Calls the method. `beforeBody` is called once the method has its locks, and throws if the method must not start. */
type Proceed = (beforeBody?: () => void) => unknown;
/** Runs `work` if this replica gets the tick, as `runOncePerTick()` does. */
type RunTick = (work: (held: HeldTick) => Promise<void>) => Promise<void>;

type Start = (held: HeldTick, beforeBody?: () => void) => Promise<unknown>;

interface Failure {
  readonly error: unknown;
}

/** One call of the method by the decorators above `@Locked`, waiting for its turn. */
interface TickTry {
  readonly args: readonly unknown[];
  start: Start;
  readonly result: Promise<unknown>;
  readonly resolve: (value: unknown) => void;
  readonly reject: (error: unknown) => void;
}

/**
 * How long a tick is held while it waits for a retry decorator to call the method again, unless the job's `maxHoldMs`
 * is longer. `maxHoldMs` alone is not enough, because the retry delay may exceed it.
 */
const MIN_IDLE_LIMIT_MS = 3_600_000;

/**
 * One firing of a decorated method's timer. It covers the call of the outermost decorator (the outer call), and each
 * call that the decorators pass on to `@Locked` (a try).
 *
 * It usually has one tick. It has several if a decorator calls the method for several tenants or keys.
 */
export class WrappedRun {
  readonly #ticks = new Map<string, TickTries>();
  #hasSettled = false;

  /** @param maxHoldMs the job's option of that name */
  constructor(
    private readonly clock: Clock,
    private readonly maxHoldMs = 0,
  ) {}

  /** True once the method's outermost decorator has returned or thrown. */
  get hasSettled(): boolean {
    return this.#hasSettled;
  }

  /**
   * Runs the method with all its decorators. Rethrows its error, unless that is an interruption of the tick, which is
   * logged separately.
   */
  async outerCall(call: () => unknown): Promise<void> {
    let failure: Failure | undefined;
    try {
      await call();
    } catch (error) {
      failure = { error };
    }
    this.#hasSettled = true;
    const ticks = [...this.#ticks.values()];
    for (const tick of ticks) tick.close(failure);
    if (failure && !ticks.some((tick) => tick.wasInterruptedBy(failure.error))) throw failure.error;
  }

  /**
   * Runs one try if this replica holds the tick, and returns its result. Resolves with undefined if another replica
   * has run the tick.
   *
   * @param tickId equal for the tries of one tick
   */
  runTry(tickId: string, runTick: RunTick, args: readonly unknown[], proceed: Proceed): Promise<unknown> {
    let tick = this.#ticks.get(tickId);
    if (!tick) {
      // The decorators have moved on to another tick, such as that of another tenant. Release the earlier ticks that
      // have no try running or waiting: holding one tick while waiting for the next could deadlock two replicas.
      for (const earlier of this.#ticks.values()) if (earlier.isIdle) earlier.close();
      const maxIdleMs = Math.max(this.maxHoldMs, MIN_IDLE_LIMIT_MS);
      tick = new TickTries(this.clock, runTick, maxIdleMs, () => this.#hasSeveralOpenTicks());
      this.#ticks.set(tickId, tick);
    }
    const result = tick.add(args, proceed);
    if (this.#hasSettled) tick.close();
    return result;
  }

  /** Resolves when all ticks have ended. @throws a tick could not be marked as done */
  async ended(): Promise<void> {
    const failures = await Promise.all([...this.#ticks.values()].map(({ ended }) => ended));
    for (const failure of failures) if (failure) throw failure.error;
  }

  #hasSeveralOpenTicks(): boolean {
    let count = 0;
    for (const { isOpen } of this.#ticks.values()) if (isOpen && (count += 1) > 1) return true;
    return false;
  }
}

/** The tries of one tick on this replica. They run one after another, and only while it holds the tick. */
class TickTries {
  /**
   * Resolves when the tick has ended. The value is the tick's failure if it still has to be reported. It is undefined
   * if the tick succeeded, or if a try has already thrown the error.
   */
  readonly ended: Promise<Failure | undefined>;
  readonly #waiting: TickTry[] = [];
  readonly #interruptions = new Set<unknown>();
  /** `standby`: no try has started. `idle`: the tick is held between two tries. */
  #state: 'standby' | 'running' | 'idle' | 'ended' = 'standby';
  /** The result of the tick: the failure of the last try that started, or undefined if it succeeded. */
  #failure: Failure | undefined;
  #isClosed = false;
  #wake: AbortController | undefined;

  /**
   * @param maxIdleMs how long the tick waits for another try, in case a decorator hangs
   * @param hasSiblings whether the outer call also waits for other ticks
   */
  constructor(
    private readonly clock: Clock,
    runTick: RunTick,
    private readonly maxIdleMs: number,
    private readonly hasSiblings: () => boolean,
  ) {
    this.ended = runTick((held) => this.#runAll(held)).then(
      () => this.#end(undefined),
      (error: unknown) => this.#end({ error }),
    );
  }

  get isIdle(): boolean {
    return this.#state === 'idle' && this.#waiting.length === 0;
  }

  get isOpen(): boolean {
    return this.#state !== 'ended' && !this.#isClosed;
  }

  wasInterruptedBy(error: unknown): boolean {
    return this.#interruptions.has(error);
  }

  async add(args: readonly unknown[], proceed: Proceed): Promise<unknown> {
    if (this.#state === 'ended') {
      // A retry that arrives after the tick has ended rethrows the tick's error, so that the retry does not look like a
      // success.
      if (this.#failure) throw this.#failure.error;
      return undefined;
    }
    // The try keeps the async context that its decorators have set, such as a transaction.
    const start = AsyncResource.bind<Start, undefined>((held, check) => held.enter(() => proceed(check)));
    // A timeout decorator may retry several times while this replica waits for the tick. Replace a waiting try that
    // has the same arguments, so that only the newest runs if the replica gets the tick.
    const earlier = this.#state === 'standby' && this.#waiting.find((one) => areSame(one.args, args));
    if (earlier) {
      earlier.start = start;
      return earlier.result;
    }
    const { promise: result, ...settlers } = Promise.withResolvers<unknown>();
    this.#waiting.push({ args, start, result, ...settlers });
    this.#wake?.abort();
    return result;
  }

  /**
   * Ends the tick as soon as no try is running or waiting.
   *
   * @param outer the error of the outermost decorator, if it threw. It makes the tick fail, unless a try is still
   * running or waiting, as after a timeout. That try then decides the result
   */
  close(outer?: Failure): void {
    if (this.isIdle && !this.#isClosed) this.#failure ??= outer;
    this.#isClosed = true;
    this.#wake?.abort();
  }

  /** Runs the tries one after another while the tick is held. Rejects if the tick has failed. */
  async #runAll(held: HeldTick): Promise<void> {
    for (let tickTry = this.#waiting.shift(); tickTry; tickTry = await this.#next(held))
      await this.#run(tickTry, held);
    // A try has begun, so the thrown error must not have the outcome `not-started`. With that outcome, the tick
    // would be released and another replica would run it.
    if (this.#failure) throw errorOfStartedWork(this.#failure.error);
  }

  async #run(tickTry: TickTry, held: HeldTick): Promise<void> {
    const isRetry = this.#state === 'idle';
    // This replica may lose the tick while a retry waits for the job's lock. So a retry checks that the tick is still
    // held, both before and after that wait.
    const check = isRetry ? (): void => held.assertHeld() : undefined;
    this.#state = 'running';
    try {
      check?.();
      tickTry.resolve(await tickTry.start(held, check));
      // A retry that `onBusy` has dropped resolves too, but the work of the failed try is still half done.
      if (!held.isSkipped()) this.#failure = undefined;
    } catch (error) {
      if (!isRetry && didNotRun(error)) {
        // The first try did not start. Rethrowing releases the tick, and the try is queued to run if this
        // replica acquires the tick again.
        this.#state = 'standby';
        this.#waiting.unshift(tickTry);
        throw error;
      }
      const isInterrupted = held.isInterruptedBy(error);
      if (isInterrupted) this.#interruptions.add(error);
      // Record this error as the tick's failure, with two exceptions: a retry that was interrupted after an earlier
      // try had succeeded, and a retry that did not start.
      if (isInterrupted ? !isRetry || this.#failure : !didNotRun(error)) this.#failure = { error };
      tickTry.reject(error);
    }
    if (this.#state === 'running') this.#state = 'idle';
  }

  /**
   * Waits until a decorator, such as a retry, calls the method again, and returns that try. Returns undefined if
   * none comes, which ends the tick.
   */
  async #next(held: HeldTick): Promise<TickTry | undefined> {
    if (this.#waiting.length === 0 && !this.#isClosed) {
      // If the same timer call also has other ticks in progress, wait only briefly for a retry. Otherwise two replicas
      // could deadlock, each holding one tick while it waits for the other's.
      const timeoutMs = !this.hasSiblings() ? this.maxIdleMs : this.#failure ? held.ttlMs : 0;
      this.#wake = new AbortController();
      if (timeoutMs > 0)
        await pause(this.clock, { timeoutMs, signals: [this.#wake.signal, ...held.signals] });
    }
    const tickTry = this.#waiting.shift();
    if (!tickTry) this.#state = 'ended';
    return tickTry;
  }

  #end(failure: Failure | undefined): Failure | undefined {
    const isReported = this.#waiting.length > 0 || (this.#failure && this.#failure.error === failure?.error);
    this.#state = 'ended';
    this.#failure ??= this.#waiting.length > 0 ? failure : undefined;
    for (const { resolve, reject } of this.#waiting.splice(0))
      if (this.#failure) reject(this.#failure.error);
      else resolve(undefined);
    return isReported ? undefined : failure;
  }
}

function areSame(a: readonly unknown[], b: readonly unknown[]): boolean {
  return a.length === b.length && a.every((value, index) => Object.is(value, b[index]));
}
