// Reads the number and age of unfinished calls when the metrics are collected. `LockMetricsModule` passes it to the gauges.

import { withinTime, type Clock } from '../core/index.js';
import type { IdempotencyService } from '../idempotency/index.js';
import type { LockState } from './signal-shape.js';

type Overdue = Awaited<ReturnType<LockState['overdueCalls']>>;

/** The timeout of that read. It is short, because the other metrics wait for it, also while the store is unavailable. */
const TIMEOUT_MS = 1_000;

/**
 * Gauges that are collected together share one read. If it fails, they keep their values, so that an outage does not end
 * an alert. An application without steps sends one command, at the first collection.
 */
export function overdueCallsOf(
  { inspector, storeKind: store }: IdempotencyService,
  clock: Clock,
): LockState['overdueCalls'] {
  let probe: Promise<void> | undefined;
  let reading: Promise<Overdue> | undefined;
  let last: Overdue = [];
  const read = async (): Promise<Overdue> => {
    await (probe ??= inspector.lookForSteps());
    if (inspector.hasSteps) last = [{ store, ...(await inspector.overdue()) }];
    return last;
  };
  return () =>
    (reading ??= withinTime(clock, TIMEOUT_MS, read)
      .catch(() => last)
      .finally(() => (reading = undefined)));
}
