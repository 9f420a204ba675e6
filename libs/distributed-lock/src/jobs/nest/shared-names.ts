// Rejects two dynamic jobs of this process that compete for the same tick, because only one of them can run.
// `ScheduledJobs` calls it at boot, and for each of their ticks.

import { DEFAULT_STORE, LockConfigInvalidError, type Clock } from '../../core/index.js';
import { isEnabled, isStarted, type CronJob } from './cron-job.js';
import { Job } from './job.js';
import { scheduleIdOf } from './planned-runs.js';

/**
 * All cron timers of one process that are due for the same tick fire within this time of each other, unless the event
 * loop is blocked.
 */
const TIMER_SPREAD_MS = 60_000;

/**
 * Jobs of one name may have different schedules, such as one for working days and one for weekends.
 *
 * @throws {LockConfigInvalidError} two started jobs have the same name and schedule
 */
export function requireDistinctNames(registered: readonly [callback: object, job: object][]): void {
  const jobs = new Map<string, Job>();
  for (const [callback, cronJob] of registered as [object, CronJob][]) {
    const job = Job.of(callback);
    if (!job?.definition.isDynamic || !isStarted(cronJob)) continue;
    const { store = DEFAULT_STORE, tenant } = job.definition.place;
    const [name = ''] = job.definition.names();
    const id = JSON.stringify([name, store, tenant ?? null, scheduleIdOf(cronJob.cronTime)]);
    if (jobs.getOrInsert(id, job) !== job) throw sharedName(name, 'only one of them would run each time');
  }
}

/** A job that replaces a stopped one of its name causes no error, even within one tick. */
export class SharedNames {
  readonly #jobsByTick = new Map<string, Job>();
  /** The intervals whose tick another job has competed for. Only their next call shows that they were not cleared. */
  readonly #overtaken = new WeakSet<Job>();
  /** The intervals that have been called again after that. */
  readonly #rivals = new WeakSet<Job>();

  constructor(private readonly clock: Clock) {}

  /** @throws {LockConfigInvalidError} another job of this name has taken the tick, and is still scheduled */
  check(name: string, tickId: string, job: Job): void {
    const { everyMs } = job.definition;
    const id = `${tickId} ${everyMs}`;
    const first = this.#jobsByTick.get(id);
    if (this.#overtaken.has(job)) this.#rivals.add(job);
    if (!first) {
      this.#jobsByTick.set(id, job);
      // The timers of an interval fire at any time within its period.
      this.clock.schedule(everyMs ?? TIMER_SPREAD_MS, () => this.#jobsByTick.delete(id)).unref?.();
    }
    if (!first || first === job) return;
    if (everyMs !== undefined) this.#overtaken.add(first);
    if (this.#rivals.has(first) || this.#rivals.has(job) || (first.cronJob && isEnabled(first.cronJob)))
      throw sharedName(name, 'this one did not run');
  }
}

function sharedName(name: string, effect: string): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `Several jobs of this process are named "${name}". They share their ticks, so ${effect}. Give each its own name in ` +
      'oncePerTick(), such as `report:${shop.id}`. Stop a job before you replace it.',
  );
}
