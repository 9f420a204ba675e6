// What this library reads of a `CronJob` of the package `cron`, and why such a job has called its callback.

import { systemClock, wrapMethod } from '../../core/index.js';
import { currentRun, type CronTime } from './planned-runs.js';

export interface CronJob {
  readonly cronTime: CronTime;
  /** Whether the job is started. Before version 4, this property was named `running`. */
  readonly isActive?: boolean;
  readonly running?: boolean;
  readonly waitForCompletion?: boolean;
  readonly errorHandler?: ((error: unknown) => void) | null;
  /** This private field of `cron` is set when the job is first started. */
  readonly _timeout?: unknown;
  start: (this: CronJob) => unknown;
  stop: (this: CronJob) => unknown;
  /** When a timer or `runOnInit` last called the job. A direct `fireOnTick()` does not change it. */
  lastDate(): Date | null;
}

export function isCronJob(value: unknown): value is CronJob {
  return typeof (value as Partial<CronJob> | undefined)?.lastDate === 'function';
}

export function isStarted(job: CronJob): boolean {
  return Boolean(job.isActive ?? job.running);
}

/** False if the application has disabled or stopped the job. One with a single date stops by itself. */
export function isEnabled(job: CronJob): boolean {
  return isStarted(job) || (job.cronTime.realDate && Boolean(job.lastDate()));
}

/** Tells apart the calls of one callback. */
export class CronCalls {
  readonly #lastDates = new WeakMap<CronJob, Date | null>();

  /**
   * If `cron` misses its next deadline while it handles a timer, it calls the job twice in a row with the same
   * `lastDate()`. Both must count as timer calls, so the date is remembered only after the current call stack has
   * ended.
   */
  causeOf(job: CronJob): 'timer' | 'runOnInit' | 'fireOnTick' {
    const lastDate = job.lastDate() ?? null;
    if (lastDate === (this.#lastDates.get(job) ?? null)) return 'fireOnTick';
    void Promise.resolve().then(() => this.#lastDates.set(job, lastDate));
    return wasEverStarted(job) ? 'timer' : 'runOnInit';
  }

  /** Call it after the timer may have fired without calling the callback, as under `waitForCompletion`. */
  ignoreEarlierTimers(job: CronJob): void {
    this.#lastDates.set(job, job.lastDate() ?? null);
  }
}

/** Notices that a late timer has skipped ticks. Those of a job that the application has stopped do not count. */
export class TimerGaps {
  /** The planned time of the tick for which each timer should fire next. Infinity after a stop. */
  readonly #nextMs = new WeakMap<CronJob, number>();

  isWatched(job: CronJob): boolean {
    return this.#nextMs.has(job);
  }

  hasSkipped(job: CronJob, plannedAt: Date): boolean {
    return plannedAt.getTime() > (this.#nextMs.get(job) ?? Infinity);
  }

  expect(job: CronJob, nextMs: number): void {
    if (!isStarted(job)) return;
    // `cron` has no event for a stop. Its `setTime()` stops the job too.
    if (!this.isWatched(job)) wrapMethod(job, 'stop', (_, stop) => (this.#nextMs.set(job, Infinity), stop()));
    this.#nextMs.set(job, nextMs);
  }
}

/** A job with a single date is no longer started when its timer calls it. */
function wasEverStarted(job: CronJob): boolean {
  if (isStarted(job) || job._timeout) return true;
  const nowMs = systemClock.wallMs();
  return job.cronTime.realDate && currentRun(job.cronTime, nowMs).plannedAt.getTime() <= nowMs;
}
