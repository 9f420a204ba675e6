// Warns if two dynamic jobs of this process compete for the same tick, because only one of them will run.
// `ScheduledJobs.oncePerTick()` reports each of their ticks here.

import { warn, WarnOnce, type Clock } from '../../core/index.js';
import { isEnabled } from './cron-job.js';
import type { Job } from './job.js';

/**
 * All cron timers of one process that are due for the same tick fire within this time of each other, unless the event
 * loop is blocked.
 */
const TIMER_SPREAD_MS = 60_000;

/** A job that replaces a stopped one of its name causes no warning, even within one tick. */
export class SharedNames {
  readonly #jobsByTick = new Map<string, Job>();
  /** The intervals whose tick another job has competed for. Only their next call shows that they were not cleared. */
  readonly #overtaken = new WeakSet<Job>();
  readonly #warned = new WarnOnce(100);

  constructor(private readonly clock: Clock) {}

  check(name: string, tickId: string, job: Job): void {
    const { everyMs } = job.definition;
    const id = `${tickId} ${everyMs}`;
    const first = this.#jobsByTick.get(id) ?? job;
    const isShared = this.#overtaken.has(job) || (first !== job && first.cronJob && isEnabled(first.cronJob));
    if (isShared && this.#warned.isFirst(name)) warn('JOB_NAME_SHARED', { name });
    if (first !== job && everyMs !== undefined) this.#overtaken.add(first);
    if (this.#jobsByTick.has(id)) return;
    this.#jobsByTick.set(id, job);
    // The timers of an interval fire at any time within its period.
    this.clock.schedule(everyMs ?? TIMER_SPREAD_MS, () => this.#jobsByTick.delete(id)).unref?.();
  }
}
