import { setTimeout as pause } from 'node:timers/promises';

import { systemClock, type Clock } from 'nestjs-distributed-lock';
import type { ManualClock } from 'nestjs-distributed-lock/testing';

/** A waiter whose store sends release notifications still polls every one to two seconds. */
const FALLBACK_POLL_MS = 1_000;
const STEP_MS = 10;

/** Real time without the fallback poll: a waiter that misses its notification waits forever, and the test times out. */
export const clockWithoutPolling: Clock = {
  ...systemClock,
  schedule: (delayMs, run) =>
    delayMs < FALLBACK_POLL_MS ? systemClock.schedule(delayMs, run) : { cancel: () => undefined },
};

/** Advances the clock in small steps, with real I/O in between. Afterwards the clock shows which deadline ended `work`. */
export async function advanceUntilSettled<T>(clock: ManualClock, work: Promise<T>): Promise<T> {
  const settled = Promise.allSettled([work]);
  while (!(await Promise.race([settled, pause(STEP_MS)]))) await clock.advance(STEP_MS);
  return work;
}

/**
 * Replaces the timers and clocks of the file with ones that follow real time, but by at most one step in each turn of the
 * event loop. So a stall of the process skips no tick of a job, and ends no timeout. Servers keep the real time.
 */
export function useTimeWithoutStalls(): void {
  beforeAll(() => {
    jest.useFakeTimers({
      advanceTimers: STEP_MS,
      doNotFake: ['nextTick', 'queueMicrotask', 'setImmediate', 'clearImmediate'],
    });
  });
  afterAll(() => void jest.useRealTimers());
}
