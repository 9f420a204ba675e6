// The timers of a shutdown. A test advances neither its manual clock nor its fake timers while it awaits `app.close()`.

import { performance } from 'node:perf_hooks';
import timers from 'node:timers';

import { MAX_NODE_DELAY_MS, systemClock, type Clock } from '../../core/index.js';

/** The timers are read at import, before a test can fake them. */
const { setTimeout, clearTimeout } = timers;
const FROZEN_AFTER_MS = 1_000;

export const realClock: Clock = {
  ...systemClock,
  monotonicMs: () => performance.now(),
  schedule(delayMs, run) {
    const timeout = setTimeout(run, Math.min(delayMs, MAX_NODE_DELAY_MS));
    return { cancel: () => clearTimeout(timeout) };
  },
};

/** Waits for `work`, but gives up after a second if not even a timer without a delay has fired by then. */
export function unlessTimersAreFrozen(work: Promise<unknown>): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const limit = realClock.schedule(FROZEN_AFTER_MS, () => resolve(undefined));
    const probe = systemClock.schedule(0, () => limit.cancel());
    void work.then(resolve, reject).then(() => [limit, probe].forEach((timer) => timer.cancel()));
  });
}
