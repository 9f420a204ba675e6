// Lets the command line repeat a tick in an application that it has created.

import type { Provider } from '@nestjs/common';

import { LockService } from '../../locks/index.js';
import { ScheduledJobs, Campaigns } from '../../jobs/nest/index.js';

/** A symbol, because a CommonJS application has other copies of our classes than the command line. */
export const JOBS_IN_SCRIPT = Symbol.for('nestjs-distributed-lock/jobs-in-script');

/** Call it before `init()`. As with the option `script`, the process then takes no tick, role or recovery. */
export type JobsInScript = () => ScheduledJobs;

export const jobsInScriptProvider: Provider<JobsInScript> = {
  provide: JOBS_IN_SCRIPT,
  inject: [LockService, Campaigns, ScheduledJobs],
  useFactory: (locks: LockService, campaigns: Campaigns, jobs: ScheduledJobs) => () => {
    locks.runtime.lifecycle.isScript = true;
    campaigns.isEnabled = false;
    return jobs;
  },
};
