// Reads the state of the scheduled jobs when the metrics are collected. `LockMetricsModule` passes it to the gauge.

import { withinTime, type Clock } from '../core/index.js';
import type { JobStatus, ScheduledJobs } from '../nest/index.js';
import type { LockState } from './signals.js';

/**
 * How long a scrape waits for the job list. Short, because the other metrics wait too. A later response serves the next
 * scrape.
 */
const TIMEOUT_MS = 1_000;

/**
 * Returns the function that lists the jobs for the gauge. If a read fails, it returns the last list, so that an outage
 * does not end an alert.
 */
export function jobStatesOf(jobs: ScheduledJobs, clock: Clock): LockState['jobs'] {
  let reading: Promise<readonly JobStatus[]> | undefined;
  let last: readonly JobStatus[] = [];
  const read = (): Promise<readonly JobStatus[]> =>
    (reading ??= jobs
      .list()
      .then((list) => (last = list))
      .finally(() => (reading = undefined)));
  return () => withinTime(clock, TIMEOUT_MS, read).catch(() => last);
}
