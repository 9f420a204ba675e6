// Runs each tick of a scheduled job once across all replicas. The Nest integration (jobs/nest/job.ts) calls it when a
// timer fires, and at boot to recover unfinished ticks.
//
// Every replica has the same schedule. The tick's lock admits one of them, and the others stand by to take over.
// Markers record that the tick is due, and that it is done. See docs/adr/0023-scheduled-ticks-and-leader-terms.md.

import { pause } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import type { Tick } from './tick.js';
import { TickMarkers } from './tick-markers.js';
import { abandon, reportMissed } from './tick-reports.js';
import { TickRun, type Work } from './tick-run.js';

export { isTick } from '../../core/index.js';
export type { Tick } from './tick.js';

const MAX_QUEUED = 100;
/**
 * The longest that a scheduled run waits for the job's previous run in this process. That run may hang for ever if it
 * has `maxHoldMs: Infinity`.
 */
const MAX_TURN_MS = 3_600_000;
/** A search through past ticks stops once it has seen this many ticks that need no action, such as completed ones. */
export const MAX_PASSED = 10;

/**
 * Runs `work` once for the tick, across all replicas. Resolves when the tick is done, missed, or left to other replicas.
 *
 * A run that fails counts as done. A run that could not start is retried. An interrupted run has failed,
 * unless its job has `onCrash: 'rerun'`.
 *
 * @param turn the run starts only after this has resolved
 * @throws the error of a run that started
 */
export async function runOncePerTick(
  locks: LockService,
  tick: Tick,
  work: Work,
  turn?: Promise<unknown>,
): Promise<void> {
  await new TickRun(locks, tick, work).run(turn);
}

/**
 * Runs a failed or missed tick again, in this process. It resolves only if the run has succeeded.
 *
 * @throws the error of the run, or the reason why it did not start
 */
export function repeatTick(locks: LockService, tick: Tick, work: Work): Promise<void> {
  return new TickRun(locks, tick, work).repeat();
}

/** Runs the ticks of one job in order. Otherwise all late ticks would poll the store at once, which delays renewals. */
export class TickQueue {
  #length = 0;
  /** Aborts when the run that was queued last has ended. The next run waits for it. */
  #lastEnded: AbortSignal | undefined;

  async run(locks: LockService, tick: Tick, work: Work): Promise<void> {
    if (this.#length >= MAX_QUEUED) {
      const isSkipped = await new TickMarkers(locks, tick).skipIfPaused().catch(() => false);
      return isSkipped ? undefined : abandon(locks, tick, 'backlog');
    }
    const previous = this.#length > 0 ? this.#lastEnded : undefined;
    const ended = new AbortController();
    this.#lastEnded = ended.signal;
    this.#length += 1;
    try {
      const turn =
        previous &&
        pause(locks.clock, { timeoutMs: MAX_TURN_MS, signals: [previous, locks.runtime.lifecycle.stopping] });
      await runOncePerTick(locks, tick, work, turn);
    } finally {
      this.#length -= 1;
      ended.abort();
    }
  }
}

/**
 * The ticks that were due on other replicas and are not done, oldest first. Those too old to run are reported as missed.
 *
 * @param past the earlier ticks of one job, newest first
 */
export async function findUnfinishedTicks<T extends Tick>(
  locks: LockService,
  past: Iterable<T>,
): Promise<T[]> {
  const unfinished: T[] = [];
  let passed = 0;
  for (const tick of past) {
    const markers = new TickMarkers(locks, tick);
    if (!markers.areRetained || passed >= MAX_PASSED || unfinished.length >= MAX_QUEUED) break;
    const completion = (await markers.isDue()) && (await markers.completion());
    const isOver = completion !== 'open' && completion !== 'succeeded-without-done';
    // The run of an interrupted tick only marks it as failed.
    if (isOver && completion && (await markers.lacksResult())) unfinished.unshift(tick);
    // A tick for which no replica was up says nothing about the ticks that were waiting before it. It counts only
    // if a test's clock is behind the schedule, because its age would then never end the search.
    else if (isOver) passed += completion || markers.ageMs < 0 ? 1 : 0;
    else if (markers.mayStartLate) unfinished.unshift(tick);
    else if (!(await markers.isLocked()) && !(await markers.hasSucceeded()))
      reportMissed(locks, tick, 'expired');
  }
  return unfinished;
}
