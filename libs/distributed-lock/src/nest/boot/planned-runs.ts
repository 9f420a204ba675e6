// Computes the planned times of cron and interval jobs, so that all replicas identify a tick by the same time. `Job`
// calls it.

import type { PlannedRun } from '../methods/scheduled-call.js';

/** The public members of a `CronTime` of the package `cron`. */
export interface CronTime {
  /** True if the job runs once, at the date in `source`. */
  readonly realDate: boolean;
  readonly source: unknown;
  sendAt(): CronDate;
  getNextDateFrom(start: object): CronDate;
}

/** A luxon date in the time zone of the job. */
interface CronDate {
  readonly offset: number;
  toMillis(): number;
  plus(milliseconds: number): CronDate;
  toUTC(offset: number): CronDate;
}

const SECOND_MS = 1_000;
const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
/** More than the longest gap of a schedule, that between two leap days. */
const MAX_GAP_MS = 20 * 365 * DAY_MS;

/** The run for which a timer has fired. All replicas find the same one, even if their timers are late. */
export function currentRun(cronTime: CronTime, nowMs: number): PlannedRun {
  if (cronTime.realDate) return { plannedAt: new Date((cronTime.source as CronDate).toMillis()), everyMs: 0 };
  const next = cronTime.sendAt();
  const now = at(next, nowMs);
  const found = [lastDateMs(cronTime, now, MAX_GAP_MS)];
  // When clocks go back, `cron` confuses the two occurrences of a local time. A fixed offset has only one.
  if (now.plus(-2 * HOUR_MS).offset > now.plus(2 * HOUR_MS).offset)
    found.push(lastDateMs(cronTime, now.toUTC(now.offset), HOUR_MS));
  const plannedMs = Math.max(...found);
  return { plannedAt: new Date(plannedMs), everyMs: next.toMillis() - plannedMs };
}

/**
 * Yields the earlier runs, newest first. It may stop at a gap between runs that is longer than any tick marker is
 * stored.
 */
export function* pastRuns(cronTime: CronTime, nowMs: number): Iterable<PlannedRun> {
  if (cronTime.realDate) return;
  const next = cronTime.sendAt();
  const after = (ms: number): number => cronTime.getNextDateFrom(at(next, ms)).toMillis();
  let followingMs = next.toMillis();
  let everyMs = after(followingMs) - followingMs;
  for (;;) {
    // Most schedules are regular, and checking a guess is cheaper than searching.
    const guessMs = followingMs - everyMs;
    const isRegular = everyMs > 0 && after(guessMs - SECOND_MS) === guessMs && after(guessMs) === followingMs;
    const plannedMs = isRegular
      ? guessMs
      : lastDateMs(cronTime, at(next, Math.min(nowMs, followingMs - 1)), 2 * DAY_MS);
    if (plannedMs === -Infinity) return;
    everyMs = followingMs - plannedMs;
    if (plannedMs <= nowMs) yield { plannedAt: new Date(plannedMs), everyMs };
    followingMs = plannedMs;
  }
}

/**
 * Interval timers start with their process, so replicas fire at different times. Time is therefore divided into slots
 * of one run each.
 */
export function currentSlot(everyMs: number, nowMs: number): PlannedRun {
  return { plannedAt: new Date(Math.floor(nowMs / everyMs) * everyMs), everyMs };
}

/** How long the store retains the marker of a run: 100 periods, but at least ten minutes and at most a day. */
export function rememberMsOf({ everyMs }: PlannedRun): number {
  return Math.min(DAY_MS, Math.max(HOUR_MS / 6, 100 * everyMs));
}

/** Returns `ms`, rounded down to a second, as a date in the time zone of `date`. */
function at(date: CronDate, ms: number): CronDate {
  return date.plus(Math.floor(ms / SECOND_MS) * SECOND_MS - date.toMillis());
}

/**
 * The last date of the schedule up to `until`, or -Infinity. `cron` only searches forward, so this doubles the distance and then bisects:
 * one lookup for a punctual timer, and never more than 60.
 */
function lastDateMs(cronTime: CronTime, until: CronDate, withinMs: number): number {
  let foundMs = -Infinity;
  const hasDateWithin = (backMs: number): boolean => {
    const start = until.plus(-backMs);
    const dateMs = cronTime.getNextDateFrom(start).toMillis();
    if (dateMs <= start.toMillis() || dateMs > until.toMillis()) return false;
    foundMs = Math.max(foundMs, dateMs);
    return true;
  };
  let backMs = SECOND_MS;
  for (; !hasDateWithin(backMs); backMs *= 2) if (backMs * 2 > withinMs) return -Infinity;
  for (let stepMs = backMs / 4; stepMs >= SECOND_MS; stepMs /= 2)
    if (hasDateWithin(backMs - stepMs)) backMs -= stepMs;
  return foundMs;
}
