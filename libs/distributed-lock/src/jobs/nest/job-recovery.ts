// Finds the cron jobs that have been started, at boot or later, and lets each look for its unfinished and missed ticks.
// `ScheduledJobs` creates it.

import type { ModulesContainer } from '@nestjs/core';

import { warnOnce, wrapMethod } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import { cronJobsOf, hasUnreadableCronJob, onCronJobAdded } from '../../nest/index.js';
import { isStarted, type CronJob } from './cron-job.js';
import { Job } from './job.js';
import type { CronTime } from './planned-runs.js';
import { runLater, searchTicks } from './tick-search.js';

/**
 * The delay before looking for unfinished and missed ticks. It gives the application time to register, start or stop
 * its jobs.
 */
const RECOVERY_DELAY_MS = 1_000;

/** Looks once for unfinished and missed ticks of each started cron job. */
export class JobRecovery {
  #isPlanned = false;
  /** The schedules that have been looked at. `setTime()` gives a job a new one. */
  readonly #visited = new WeakSet<CronTime>();
  readonly #watched = new WeakSet<CronJob>();

  constructor(
    private readonly locks: LockService,
    private readonly modules: ModulesContainer,
  ) {}

  start(): void {
    if (!cronJobsOf(this.modules)) return;
    onCronJobAdded(this.modules, () => this.#plan());
    this.#plan();
  }

  #plan(): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    runLater(this.locks, RECOVERY_DELAY_MS, () => {
      this.#isPlanned = false;
      if (hasUnreadableCronJob(this.modules))
        warnOnce('PACKAGE_UNSUPPORTED', {
          name: 'cron',
          problem:
            'stores its callbacks in an unknown way. Its jobs are not listed, recovered or caught up, and raise no alert',
          versions: '2 to 4',
        });
      const all = (cronJobsOf(this.modules) ?? []) as [object, CronJob][];
      for (const [callback, cronJob] of all.filter(([, one]) => !this.#visited.has(one.cronTime))) {
        const job = Job.of(callback);
        if (job) this.#watchStart(cronJob);
        if (!isStarted(cronJob)) continue;
        this.#visited.add(cronJob.cronTime);
        if (job) searchTicks(this.locks, () => job.recover(cronJob));
      }
    });
  }

  /** `cron` has no event for a start, as after `initialDelay`, `disabled` or `setTime()`. */
  #watchStart(cronJob: CronJob): void {
    if (this.#watched.has(cronJob)) return;
    this.#watched.add(cronJob);
    wrapMethod(cronJob, 'start', (_, start) => {
      if (!this.#visited.has(cronJob.cronTime)) this.#plan();
      return start();
    });
  }
}
