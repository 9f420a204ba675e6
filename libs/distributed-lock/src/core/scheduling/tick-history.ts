// Reads the past ticks of a job: which were missed, and how the others ended. `Job` (nest/jobs/job.ts) calls it at
// boot, and for `ScheduledJobs.list()`. The proofs are in docs/adr/0023-scheduled-ticks-and-leader-terms.md.

import type { LockService } from '../locks/lock-service.js';
import { Wait } from '../runtime/wait.js';
import { TickMarkers, type Tick, type TickState } from './tick-markers.js';
import { MAX_PASSED, reportTick } from './ticks.js';

/**
 * A function that lists the earlier ticks of one job, newest first. Every call starts again from the same newest tick.
 */
export interface PastTicks<T extends Tick = Tick> {
  (): Iterable<T>;
  /**
   * A cache that the job keeps between searches for missed ticks. For each of its schedules, it has the time up to
   * which no tick has an `expected` marker, so that those ticks are not read again.
   */
  readonly unexpectedUntilMs: Map<string, number>;
}

/** A tick of a scheduled job, and what the store knows of it. */
export interface TickStatus {
  readonly plannedAt: Date;
  readonly state: TickState;
}

/** The maximum number of past ticks that one search for missed ticks reads. */
const MAX_SEARCHED = 200;

/**
 * Returns the past ticks that should have run but that no replica has started, newest first. A slower replica may still
 * start the newest ones.
 *
 * A tick may also lack markers because it precedes the first deploy, a change of the schedule, or a data loss in the
 * store. So a tick counts only if it, or an earlier tick, has an `expected` marker, which a replica writes in advance
 * for its next tick. That marker is read last: if it still exists, the store had lost nothing when the other markers
 * were read.
 */
async function findUnstartedTicks<T extends Tick>(locks: LockService, past: PastTicks<T>): Promise<T[]> {
  const proven: T[] = [];
  const unproven: T[] = [];
  let passed = 0;
  for (const [tick, markers] of searchable(locks, past)) {
    if (passed < MAX_PASSED && markers.areRetained) {
      if (await markers.wasStarted()) passed += 1;
      else if (unproven.length === 0 && !(await wasAnyExpected(locks, past, tick))) break;
      else if (markers.areRetained) unproven.push(tick);
    } else if (unproven.length === 0) break;
    if (unproven.length > 0 && (await markers.wasExpected())) proven.push(...unproven.splice(0));
  }
  return proven;
}

/**
 * Whether `latest` or an earlier tick has an `expected` marker. If not, none of them can count as missed, so the caller
 * need not read their other markers. Only future ticks get an `expected` marker, so an overdue tick without one never
 * gets it. Such ticks are cached in `unexpectedUntilMs`, and not read again.
 */
async function wasAnyExpected(locks: LockService, past: PastTicks, latest: Tick): Promise<boolean> {
  const nowMs = locks.clock.wallMs();
  const id = locks.qualify(String(latest.scheduleId), latest.tenant);
  const knownMs = past.unexpectedUntilMs.get(id) ?? -Infinity;
  let untilMs = knownMs;
  for (const [tick, markers] of searchable(locks, past)) {
    if (tick.plannedAt > latest.plannedAt) continue;
    if (tick.plannedAt.getTime() <= knownMs) break;
    if (await markers.wasExpected()) return true;
    if (overdueAtMs(tick) <= nowMs) untilMs = Math.max(untilMs, tick.plannedAt.getTime());
  }
  past.unexpectedUntilMs.set(id, untilMs);
  return false;
}

/**
 * Yields the past ticks that are recent enough to still have an `expected` marker. Only the ticks of a cron schedule
 * ever get that marker.
 */
function* searchable<T extends Tick>(locks: LockService, past: PastTicks<T>): Iterable<[T, TickMarkers]> {
  let searched = 0;
  for (const tick of past()) {
    const markers = new TickMarkers(locks, tick);
    if (!tick.scheduleId || (searched += 1) > MAX_SEARCHED || markers.ageMs > markers.historyMs) return;
    yield [tick, markers];
  }
}

/**
 * Starts a catch-up: marks the job's latest tick as due, if no replica was up for it and it is at most `catchUpMs` old.
 * Returns that tick, which the caller then runs like any unfinished tick.
 *
 * @param next the job's next tick, which is marked as expected
 */
export async function claimCatchUp<T extends Tick>(
  locks: LockService,
  past: PastTicks<T>,
  catchUpMs: number,
  next: Tick | undefined,
): Promise<T | undefined> {
  const [latest] = await findUnstartedTicks(locks, past);
  const [newest] = past();
  if (!latest || !newest || latest.plannedAt < newest.plannedAt) return undefined;
  const markers = new TickMarkers(locks, { ...latest, next });
  if (markers.ageMs > catchUpMs || !markers.mayStartLate) return undefined;
  await markers.markCaughtUp();
  return latest;
}

/** Records and reports the ticks for which no replica was up. It first waits until a slower replica would have started them. */
export async function reportMissedTicks(locks: LockService, past: PastTicks): Promise<void> {
  const waitMs = await recordMissedTicks(locks, past);
  if (waitMs === 0) return;
  const { closing } = locks.lifecycle;
  await new Promise((resolve) =>
    new Wait(locks.clock, { timeoutMs: waitMs, signals: [closing] }, resolve).unref(),
  );
  if (!closing.aborted) await recordMissedTicks(locks, past);
}

/**
 * Records the missed ticks, and reports in one event those that no other replica has recorded.
 *
 * @returns the milliseconds after which the remaining unstarted ticks count as missed, or 0 if there are none
 */
export async function recordMissedTicks(locks: LockService, past: PastTicks): Promise<number> {
  // Read the time before the markers. Otherwise a tick that starts just after its markers were read could be reported
  // as missed.
  const nowMs = locks.clock.wallMs();
  const recorded: Tick[] = [];
  let waitMs = 0;
  try {
    for (const tick of await findUnstartedTicks(locks, past)) {
      if (overdueAtMs(tick) > nowMs) waitMs = Math.max(waitMs, overdueAtMs(tick) - nowMs + 1_000);
      else if (await new TickMarkers(locks, tick).markMissed()) recorded.push(tick);
    }
  } finally {
    const [latest, ...earlier] = recorded;
    if (latest)
      reportTick(locks, latest, {
        type: 'tick-missed',
        plannedAt: latest.plannedAt,
        reason: 'no-replica',
        earlier: earlier.map(({ plannedAt }) => plannedAt),
      });
  }
  return waitMs;
}

/** The last tick of a job, and the recent ones that have not succeeded. It writes nothing. */
export async function readRecentTicks(
  locks: LockService,
  past: PastTicks,
): Promise<{ lastTick: TickStatus | null; unsuccessfulTicks: TickStatus[] }> {
  const nowMs = locks.clock.wallMs();
  const unsuccessfulTicks: TickStatus[] = [];
  let lastTick: TickStatus | null = null;
  let unstarted: number[] | undefined;
  let searched = 0;
  for (const tick of past()) {
    if ((searched += 1) > MAX_SEARCHED || unsuccessfulTicks.length >= MAX_PASSED) break;
    const { plannedAt } = tick;
    const markers = new TickMarkers(locks, tick);
    let state = await markers.currentState();
    if (state === 'unknown' && overdueAtMs(tick) > nowMs) continue;
    if (state === 'unknown') {
      unstarted ??= (await findUnstartedTicks(locks, past)).map((one) => one.plannedAt.getTime());
      if (unstarted.includes(plannedAt.getTime())) state = 'missed';
    }
    lastTick ??= { plannedAt, state };
    if (state === 'running') continue;
    if (state === 'done' || state === 'ended' || (state === 'unknown' && !(await markers.wasExpected())))
      break;
    unsuccessfulTicks.push({ plannedAt, state });
  }
  return { lastTick, unsuccessfulTicks };
}

/**
 * The wall-clock time by which every running replica would have started the tick. After it, an unstarted tick counts as
 * missed.
 */
function overdueAtMs({ plannedAt, startsWithinMs = 0 }: Tick): number {
  return plannedAt.getTime() + startsWithinMs;
}
