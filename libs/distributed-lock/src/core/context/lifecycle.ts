// The core's part of a graceful shutdown: stop admitting calls, wait for admitted work (the "drain"), then clean up.
// `LockService` and `IdempotencyService` call it. nest/shutdown.ts lists the steps of the whole shutdown.

import type { Clock } from '../runtime/clock.js';
import { ShuttingDownError } from '../runtime/errors.js';
import { Wait } from '../runtime/wait.js';
import { currentExecution, Execution } from './execution.js';
import { callingRequest, currentRequest, type RequestScope } from './request-scope.js';

/** The work that one drain waits for. */
class Period {
  readonly closing = new AbortController();
  readonly graceOver = new AbortController();
  active = 0;
  idle: Wait | undefined;
  drained: Promise<void> | undefined;

  readonly leave = (): void => {
    this.active -= 1;
    if (this.active === 0) this.idle?.wake();
  };
}

/** Shared by the locks, idempotent calls, scheduled runs and leaders of one application. */
export class Lifecycle {
  #period = new Period();
  #isClosed = false;
  readonly #cleanUps: (() => Promise<unknown> | void)[] = [];

  constructor(private readonly clock: Clock) {}

  /** Aborts when a drain begins. */
  get closing(): AbortSignal {
    return this.#period.closing.signal;
  }

  /** Aborts when a drain stops waiting. */
  get graceOver(): AbortSignal {
    return this.#period.graceOver.signal;
  }

  /**
   * Returns the signal that aborts when the current code may no longer start a call. New work is rejected as soon as a
   * drain begins. Calls nested in admitted work may start until the grace period ends.
   */
  admission(): AbortSignal {
    const caller = currentExecution();
    if (caller) return caller.isCutShort ? caller.graceOver : this.graceOver;
    const request = currentRequest();
    return request?.effects && !request.over ? this.graceOver : this.closing;
  }

  /** From its first effect on, the current request is admitted work, even if its handler has no decorator. */
  noteEffects(effects: NonNullable<RequestScope['effects']>): void {
    const request = currentRequest();
    if (!request || request.over || request.effects === 'unprotected') return;
    request.effects = effects;
    request.untrack ??= this.track();
  }

  /** Counts a call of the current handler as pending, until the returned function is called. */
  notePending(effects: NonNullable<RequestScope['effects']>): (() => void) | undefined {
    const pending = callingRequest()?.pending;
    if (!pending) return undefined;
    pending[effects] += 1;
    return () => void (pending[effects] -= 1);
  }

  /** A drain waits until the returned function is called. Call it exactly once. */
  track(): () => void {
    this.#period.active += 1;
    return this.#period.leave;
  }

  /**
   * Runs `work` as admitted work: a drain waits for it, and admits the calls that it makes.
   *
   * @throws {ShuttingDownError} a drain has begun; `work` did not run
   */
  async run<T>(work: (execution: Execution) => Promise<T> | T): Promise<T> {
    if (this.admission().aborted) throw shuttingDown('The work');
    return this.runAdmitted(work);
  }

  /** As {@link run}, also during a drain. For work that no other replica can do. */
  async runAdmitted<T>(work: (execution: Execution) => Promise<T> | T): Promise<T> {
    const execution = new Execution(this.graceOver);
    const leave = this.track();
    try {
      return await execution.run(() => work(execution));
    } finally {
      execution.end();
      leave();
    }
  }

  /** Registers `cleanUp`, which runs at the end of each drain and ends what is still held. It must not reject. */
  afterGrace(cleanUp: () => Promise<unknown> | void): void {
    this.#cleanUps.push(cleanUp);
  }

  /** Rejects new calls, and waits up to `graceMs` for admitted work. Concurrent callers share one drain. */
  drain(graceMs: number): Promise<void> {
    return (this.#period.drained ??= this.#drain(this.#period, graceMs));
  }

  /** Admits calls again after a drain, unless {@link close} was called. */
  resume(): void {
    if (!this.#isClosed && this.graceOver.aborted) this.#period = new Period();
  }

  /** The final drain. */
  close(graceMs: number): Promise<void> {
    this.#isClosed = true;
    return this.drain(graceMs);
  }

  async #drain(period: Period, graceMs: number): Promise<void> {
    period.closing.abort();
    if (period.active > 0 && graceMs > 0) {
      await new Promise((resolve) => {
        period.idle = new Wait(this.clock, { timeoutMs: graceMs, signals: [] }, resolve);
      });
    }
    period.graceOver.abort();
    await Promise.all(this.#cleanUps.map(async (cleanUp) => cleanUp()));
  }
}

/** @param subject what was rejected, as the beginning of a sentence */
export function shuttingDown(
  subject: string,
  details?: { readonly key: string; readonly store: string },
): ShuttingDownError {
  return new ShuttingDownError(
    `${subject} did not start, because this process is shutting down. Retry on another replica.`,
    details,
  );
}
