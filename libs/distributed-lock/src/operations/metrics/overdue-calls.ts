// Reads the number and age of unfinished calls when the metrics are collected. `LockMetricsModule` passes it to the gauges.

import type { LockService } from '../../locks/index.js';
import type { IdempotencyService } from '../../idempotency/index.js';
import { gaugeReader } from './gauge-reader.js';
import type { LockState, OverdueReading } from './signal-shape.js';

/** An application without steps reads the journal only at the first collection. */
export function overdueCallsOf(
  { inspector, storeKind: store }: IdempotencyService,
  locks: LockService,
): LockState['overdueCalls'] {
  let probe: Promise<void> | undefined;
  const read = async (): Promise<OverdueReading[]> => {
    await (probe ??= inspector.lookForSteps());
    const { incomplete, ...calls } = await inspector.overdue();
    return [{ store, calls, isComplete: incomplete === undefined }];
  };
  return gaugeReader('overdue calls', locks, read, ([earlier]) => [
    { store, calls: earlier?.calls, isComplete: false },
  ]);
}
