// Reads the past ticks of a job: which were missed, and how the others ended. `Job` (jobs/nest/job.ts) calls it at
// boot, and for `ScheduledJobs.list()`. The proofs are in docs/adr/0023-scheduled-ticks-and-leader-terms.md.

import { Wait } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import type { Tick } from './tick.js';
import { TickMarkers } from './tick-markers.js';
import { reportTick } from './tick-reports.js';
import { type DetailedState, publicState, type TickState } from './tick-state.js';
import { MAX_PASSED } from './ticks.js';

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
  /** A cache of the overdue ticks that need no action, by tenant and planned time. */
  readonly settled: Map<string, DetailedState>;
}

/** A tick of a scheduled job, and what the store knows of it. */
export interface TickStatus {
  readonly plannedAt: Date;
  readonly state: TickState;
}

/** The maximum number of past ticks that one search for missed ticks reads. */
const MAX_SEARCHED = 200;
/** The maximum number of ticks that a listing reads. Most of them are skipped ones, which are read only once. */
const MAX_LISTED = 1_000;
/** Once a tick is older than this, the results of the ticks before it have expired. */
const MAX_AGE_MS = 7 * 86_400_000;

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
    if (markers.ageMs > MAX_AGE_MS) return; // saves the search for the date of the tick before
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
  if (waitMs > 0 && (await staysUpFor(locks, waitMs))) await recordMissedTicks(locks, past);
}

/** Waits until every replica would have started `tick`. Returns false if there was nothing to wait for, or at a shutdown. */
export async function waitForSlowerReplicas(locks: LockService, tick: Tick): Promise<boolean> {
  const waitMs = overdueAtMs(tick) - locks.clock.wallMs();
  return waitMs > 0 && staysUpFor(locks, waitMs);
}

async function staysUpFor({ clock, runtime }: LockService, timeoutMs: number): Promise<boolean> {
  const { closing } = runtime.lifecycle;
  await new Promise((resolve) => new Wait(clock, { timeoutMs, signals: [closing] }, resolve).unref());
  return !closing.aborted;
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
      const markers = new TickMarkers(locks, tick);
      if (overdueAtMs(tick) > nowMs) waitMs = Math.max(waitMs, overdueAtMs(tick) - nowMs + 1_000);
      else if (!(await markers.skipIfPaused()) && (await markers.markMissed())) recorded.push(tick);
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

/** Reads the states of a job's past ticks at one moment. It writes nothing. */
export class TickReader {
  readonly #nowMs: number;
  #unstarted: readonly number[] | undefined;

  constructor(
    private readonly locks: LockService,
    private readonly past: PastTicks,
  ) {
    this.#nowMs = locks.clock.wallMs();
  }

  /** The last tick, and the ticks that need action since the last success. A handled tick is no success. */
  async sinceLastSuccess(): Promise<{ lastTick: TickStatus | null; unsuccessfulTicks: TickStatus[] }> {
    const unsuccessfulTicks: TickStatus[] = [];
    let lastTick: TickStatus | null = null;
    let searched = 0;
    let endedInARow = 0;
    for (const tick of this.past()) {
      if ((searched += 1) > MAX_LISTED || unsuccessfulTicks.length >= MAX_PASSED) break;
      const { plannedAt } = tick;
      // A run that outlasts its period is followed by skipped ticks. Read past them, to find how that run has ended.
      // An operator may run a tick that a pause has skipped, so the recent ones are read again.
      const known: DetailedState | undefined =
        endedInARow > 0 ? this.past.settled.get(this.#idOf(tick)) : undefined;
      const detailed: DetailedState =
        known === 'ended' || (known === 'paused' && searched > MAX_PASSED)
          ? known
          : await this.#stateOf(tick);
      const state: TickState = publicState(detailed);
      if (state === 'unknown' && overdueAtMs(tick) > this.#nowMs) continue;
      lastTick ??= { plannedAt, state };
      endedInARow = state === 'ended' ? endedInARow + 1 : 0;
      if (state === 'ended') this.#settle(tick, detailed);
      else if (await this.#needsAction(tick, state)) unsuccessfulTicks.push({ plannedAt, state });
      else if (state !== 'running' && detailed !== 'handled') break;
    }
    return { lastTick, unsuccessfulTicks };
  }

  /** The ticks that need action, whether or not a later one has succeeded. It looks at the latest ticks and at `older`. */
  async unresolved(older: readonly Tick[]): Promise<TickStatus[]> {
    const ticks = new Map(older.map((tick) => [tick.plannedAt.getTime(), tick]));
    let searched = 0;
    for (const tick of this.past()) {
      if (!this.past.settled.has(this.#idOf(tick))) ticks.set(tick.plannedAt.getTime(), tick);
      if ((searched += 1) >= MAX_PASSED || this.#nowMs - tick.plannedAt.getTime() > MAX_AGE_MS) break;
    }
    const found: TickStatus[] = [];
    for (const tick of ticks.values()) {
      const state = await this.#stateOf(tick);
      if (await this.#needsAction(tick, state))
        found.push({ plannedAt: tick.plannedAt, state: publicState(state) });
      else if (state !== 'running') this.#settle(tick, state);
    }
    return found.sort((a, b) => b.plannedAt.getTime() - a.plannedAt.getTime());
  }

  /** Whether a tick without markers should have run, and its result would still be stored if it had one. */
  async shouldHaveResult(tick: Tick): Promise<boolean> {
    if (overdueAtMs(tick) > this.#nowMs) return false;
    if (await wasAnyExpected(this.locks, this.past, tick)) return true;
    const markers = new TickMarkers(this.locks, tick);
    return !markers.areRetained && markers.hasBegun();
  }

  async #needsAction(tick: Tick, state: DetailedState): Promise<boolean> {
    return state === 'failed' || state === 'missed' || (state === 'unknown' && this.shouldHaveResult(tick));
  }

  async #stateOf(tick: Tick): Promise<DetailedState> {
    const { locks, past } = this;
    const state = await new TickMarkers(locks, tick).currentState();
    if (past.settled.get(this.#idOf(tick)) !== state) past.settled.delete(this.#idOf(tick));
    if (state !== 'unknown' || !(await this.shouldHaveResult(tick))) return state;
    this.#unstarted ??= (await findUnstartedTicks(locks, past)).map((one) => one.plannedAt.getTime());
    if (!this.#unstarted.includes(tick.plannedAt.getTime())) return state;
    return (await tick.pauses?.at(tick.plannedAt)) ? 'paused' : 'missed';
  }

  /** A result is written just after `done`, under the tick's lock. An overdue tick that is not locked has its final state. */
  #settle(tick: Tick, state: DetailedState): void {
    const { settled } = this.past;
    if (overdueAtMs(tick) <= this.#nowMs) settled.set(this.#idOf(tick), state);
    if (settled.size > 2 * MAX_LISTED) settled.clear();
  }

  #idOf({ plannedAt, tenant }: Tick): string {
    return this.locks.qualify(String(plannedAt.getTime()), tenant);
  }
}

/**
 * The wall-clock time by which every running replica would have started the tick. After it, an unstarted tick counts as
 * missed.
 */
function overdueAtMs({ plannedAt, startsWithinMs = 0 }: Tick): number {
  return plannedAt.getTime() + startsWithinMs;
}
