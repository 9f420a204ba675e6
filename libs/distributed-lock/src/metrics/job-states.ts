// Reads the state of the scheduled jobs when the metrics are collected. `LockMetricsModule` passes it to the gauge.

import { withinTime, type Clock } from '../core/index.js';
import type { JobStatus, ScheduledJobs } from '../nest/index.js';
import type { LockState } from './signals.js';

/** It is short, because the other metrics wait for it. A later response is used for the next collection. */
const TIMEOUT_MS = 1_000;

/** If the read fails, the gauge keeps its values, so that an outage does not end an alert. */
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
