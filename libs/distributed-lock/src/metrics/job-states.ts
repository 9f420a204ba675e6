// Reads the state of the scheduled jobs when the metrics are collected. `LockMetricsModule` passes it to the gauge.

import { withinTime, type Clock } from '../core/index.js';
import type { LocalJobStatus, ScheduledJobs } from '../nest/index.js';
import type { LockState } from './signal-shape.js';

/**
 * How long a scrape waits for the job list. It is short, because the wait delays all other metrics too. If the list
 * arrives later, the next scrape uses it.
 */
const TIMEOUT_MS = 1_000;

/**
 * Returns the function that lists the jobs for the gauge. If a read fails, that function returns the previous list, so
 * that a store outage does not resolve a firing alert.
 */
export function jobStatesOf(jobs: ScheduledJobs, clock: Clock): LockState['jobs'] {
  let reading: Promise<readonly LocalJobStatus[]> | undefined;
  let last: readonly LocalJobStatus[] = [];
  const read = (): Promise<readonly LocalJobStatus[]> =>
    (reading ??= jobs
      .listLocal()
      .then((list) => (last = list))
      .finally(() => (reading = undefined)));
  return () => withinTime(clock, TIMEOUT_MS, read).catch(() => last);
}
