// Reads the values of gauges from a store when the metrics are collected. The gauges of jobs and of overdue calls use it.

import type { LockService } from '../../locks/index.js';
import { TaskFailures, withinTime } from '../../core/index.js';

/**
 * How long a scrape waits for a read. It is short, because the wait delays all other metrics too. If the values arrive
 * later, the next scrape uses them.
 */
const TIMEOUT_MS = 1_000;

/**
 * Gauges that are collected together share one read. If it fails, they keep their values, so that an outage does not
 * resolve a firing alert. No new alert can fire then either, so a lasting failure is logged.
 *
 * @param subject what the gauges measure, for the warning
 * @param asOutdated converts the earlier values after a failed read
 */
export function gaugeReader<T>(
  subject: string,
  { runtime: { clock, lifecycle } }: LockService,
  read: () => Promise<readonly T[]>,
  asOutdated = (earlier: readonly T[]): readonly T[] => earlier,
): () => Promise<readonly T[]> {
  const failures = new TaskFailures({
    name: `update of the gauges of ${subject}`,
    clock,
    isStopping: () => lifecycle.closing.aborted,
    isFrequent: true,
  });
  let updating: Promise<void> | undefined;
  let values: readonly T[] = [];
  const update = async (): Promise<void> => {
    values = await read();
    failures.noteSuccess();
  };
  const sharedUpdate = (): Promise<void> => (updating ??= update().finally(() => (updating = undefined)));
  return async () => {
    try {
      await withinTime(clock, TIMEOUT_MS, sharedUpdate);
      return values;
    } catch (cause) {
      failures.noteFailure(cause);
      return asOutdated(values);
    }
  };
}
