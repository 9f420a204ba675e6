// Counts how often `shutdownSignal.throwIfAborted()` has thrown in a scheduled run, because the job may catch that error.

import { currentExecution, type ScheduledRun } from './execution.js';

const stopsByRun = new WeakMap<ScheduledRun, number>();

export function stopsOfCurrentRun(): number {
  const run = currentExecution()?.scheduledRun;
  return (run && stopsByRun.get(run)) ?? 0;
}

/** Returns the same signal, whose `throwIfAborted()` now counts. */
export function countingStops(signal: AbortSignal): AbortSignal {
  const value = (): void => {
    if (!signal.aborted) return;
    const run = currentExecution()?.scheduledRun;
    if (run) stopsByRun.set(run, stopsOfCurrentRun() + 1);
    throw signal.reason;
  };
  return Object.defineProperty(signal, 'throwIfAborted', { value, configurable: true, writable: true });
}
