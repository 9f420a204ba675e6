// Computes the planned times of cron and interval jobs, so that all replicas identify a tick by the same time. `Job`
// calls it.

import { createHash } from 'node:crypto';

import type { Tick } from '../scheduling/index.js';
import type { PlannedRun } from '../../nest/index.js';

/** The public members of a `CronTime` of the package `cron`. */
export interface CronTime {
  /** True if the job runs once, at the date in `source`. */
  readonly realDate: boolean;
  readonly source: unknown;
  sendAt(): CronDate;
  getNextDateFrom(start: object): CronDate;
}

/** The parsed fields of a `CronTime`, each with its allowed values as keys. They are private in `cron`, so they may be absent. */
type CronFields = Partial<
  Record<'second' | 'minute' | 'hour' | 'dayOfMonth' | 'month' | 'dayOfWeek', object>
>;

/** A luxon date in the time zone of the job. */
interface CronDate {
  readonly offset: number;
  readonly zoneName: string | null;
  toMillis(): number;
  plus(milliseconds: number): CronDate;
  toUTC(offset: number): CronDate;
}

const SECOND_MS = 1_000;
const MINUTE_MS = 60_000;
const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const OFFSET_SAMPLE_MS = 6 * HOUR_MS;
/** How far back to search for a run. It exceeds the longest gap of any schedule, which is between two leap days. */
const MAX_GAP_MS = 20 * 365 * DAY_MS;

/** The run for which a timer has fired. All replicas find the same one, even if their timers are late. */
export function currentRun(cronTime: CronTime, nowMs: number): PlannedRun {
  if (cronTime.realDate) return { plannedAt: new Date((cronTime.source as CronDate).toMillis()), everyMs: 0 };
  const known = searchesOf(cronTime);
  const second = Math.floor(nowMs / SECOND_MS);
  if (known.current?.second !== second) known.current = { second, run: searchCurrentRun(cronTime, nowMs) };
  const { plannedAt, everyMs } = known.current.run;
  return { plannedAt: new Date(plannedAt), everyMs }; // a copy, because the job may change its date
}

function searchCurrentRun(cronTime: CronTime, nowMs: number): PlannedRun {
  const next = cronTime.sendAt();
  const now = at(next, nowMs);
  const found = [lastDateMs(cronTime, now, MAX_GAP_MS)];
  // When clocks go back, a local time occurs twice, and `cron` confuses the two occurrences. So search again at a fixed
  // UTC offset, where each time occurs only once.
  if (now.plus(-2 * HOUR_MS).offset > now.plus(2 * HOUR_MS).offset)
    found.push(lastDateMs(cronTime, now.toUTC(now.offset), HOUR_MS));
  const plannedMs = withoutRepeatedHour(cronTime, at(next, Math.max(...found)));
  return { plannedAt: new Date(plannedMs), everyMs: next.toMillis() - plannedMs };
}

/** The first run of a recurring schedule after `ms`. */
export function runAfter(cronTime: CronTime, ms: number): PlannedRun {
  const plannedMs = nextMsAfter(cronTime, ms);
  return { plannedAt: new Date(plannedMs), everyMs: nextMsAfter(cronTime, plannedMs) - plannedMs };
}

/** The run at exactly `ms`. Undefined if the schedule has none then. */
export function runAt(cronTime: CronTime, ms: number): PlannedRun | undefined {
  const run = cronTime.realDate ? currentRun(cronTime, ms) : runAfter(cronTime, ms - 1);
  return run.plannedAt.getTime() === ms ? run : undefined;
}

/** The results of `cron`'s date searches for one schedule, newest first. Each search takes milliseconds. */
interface Searches {
  current?: { readonly second: number; readonly run: PlannedRun };
  readonly forward: { readonly fromMs: number; readonly untilMs: number; readonly foundMs: number }[];
  readonly backward: { readonly followingMs: number; readonly foundMs: number }[];
}

const MAX_CACHED_SEARCHES = 256;
const MAX_SHARED_SCHEDULES = 1_000;
const searches = new WeakMap<CronTime, Searches>();
/** The searches by expression and time zone. Each copy of `cron` has its own, because its versions differ at clock changes. */
const sharedSearches = new WeakMap<object, Map<string, Searches>>();

/** Equal schedules share their searches. Otherwise each of many late jobs would search, and so delay the next one. */
function searchesOf(cronTime: CronTime): Searches {
  const own = searches.get(cronTime);
  if (own) return own;
  const shared = sharedSearches.getOrInsertComputed(cronTime.constructor, () => new Map());
  const text = scheduleTextOf(cronTime);
  const known = shared.get(text) ?? { forward: [], backward: [] };
  if (shared.size >= MAX_SHARED_SCHEDULES) shared.clear();
  shared.set(text, known);
  searches.set(cronTime, known);
  return known;
}

/**
 * A result is reused for later starts of up to a day. Near a clock change it is not, because `cron` may then find
 * different dates from two starts that have no run between them.
 */
function nextMsAfter(cronTime: CronTime, ms: number): number {
  const { forward } = searchesOf(cronTime);
  const known = forward.find(({ fromMs, untilMs }) => fromMs <= ms && ms < untilMs);
  if (known) return known.foundMs;
  const start = at(zonedDateOf(cronTime), ms);
  const foundMs = cronTime.getNextDateFrom(start).toMillis();
  const untilMs = Math.min(foundMs, ms + DAY_MS);
  const isSteady = start.plus(-3 * HOUR_MS).offset === at(start, untilMs + 3 * HOUR_MS).offset;
  if (forward.unshift({ fromMs: ms, untilMs: isSteady ? untilMs : ms + 1, foundMs }) > MAX_CACHED_SEARCHES)
    forward.pop();
  return foundMs;
}

/** The last run up to `nowMs` that precedes the run at `followingMs`, or -Infinity if there is none. */
function previousMsOf(cronTime: CronTime, followingMs: number, nowMs: number): number {
  const { backward } = searchesOf(cronTime);
  const known = backward.find((one) => one.followingMs === followingMs);
  if (known) return known.foundMs;
  const zoned = zonedDateOf(cronTime);
  const lastMs = lastDateMs(cronTime, at(zoned, Math.min(nowMs, followingMs - 1)), MAX_GAP_MS);
  if (lastMs === -Infinity) return lastMs;
  const foundMs = withoutRepeatedHour(cronTime, at(zoned, lastMs));
  const isAdjacent = nextMsAfter(cronTime, foundMs) === followingMs;
  if (isAdjacent && backward.unshift({ followingMs, foundMs }) > MAX_CACHED_SEARCHES) backward.pop();
  return foundMs;
}

/** Yields the runs of a recurring schedule up to `nowMs`, newest first. */
export function* pastRuns(cronTime: CronTime, nowMs: number): Iterable<PlannedRun> {
  if (cronTime.realDate) return;
  const zoned = zonedDateOf(cronTime);
  const after = (ms: number): number => nextMsAfter(cronTime, ms);
  const runBefore = runBeforeByFields(cronTime as CronFields, zoned);
  let followingMs = after(nowMs);
  for (;;) {
    let plannedMs = runBefore(followingMs);
    let nextMs = followingMs;
    if (plannedMs === undefined) {
      plannedMs = previousMsOf(cronTime, followingMs, nowMs);
      if (plannedMs === -Infinity) return;
      nextMs = after(plannedMs);
    }
    if (plannedMs <= nowMs) yield { plannedAt: new Date(plannedMs), everyMs: nextMs - plannedMs };
    followingMs = plannedMs;
  }
}

/**
 * Returns a function that computes the preceding run of a given run directly from the fields of the cron expression.
 * This avoids the search of the `cron` package, which takes milliseconds each time.
 *
 * The function returns undefined near a clock change, and if the preceding run is on an earlier day and the job does
 * not run every day.
 *
 * @param zoned any date in the time zone of the job
 */
function runBeforeByFields(fields: CronFields, zoned: CronDate): (runMs: number) => number | undefined {
  const valuesOf = (field = {}): number[] =>
    Object.keys(field)
      .map(Number)
      .sort((a, b) => b - a);
  const [hours, minutes, seconds] = [valuesOf(fields.hour), valuesOf(fields.minute), valuesOf(fields.second)];
  const runsEveryDay =
    valuesOf(fields.dayOfMonth).length === 31 &&
    valuesOf(fields.month).length === 12 &&
    valuesOf(fields.dayOfWeek).length === 7;
  const timeOfDayBefore = (limitMs: number): number | undefined => {
    for (const hour of hours)
      for (const minute of minutes) {
        const startMs = hour * HOUR_MS + minute * MINUTE_MS;
        const second =
          startMs < limitMs ? seconds.find((one) => startMs + one * SECOND_MS < limitMs) : undefined;
        if (second !== undefined) return startMs + second * SECOND_MS;
      }
    return undefined;
  };
  const offsets = new Map<number, number>();
  /**
   * Returns the time zone's UTC offset three to nine hours after `ms` (direction 1) or before it (-1). Offsets are
   * sampled every six hours and cached, and serve to detect a clock change between two runs.
   */
  const offsetMsNear = (ms: number, direction: 1 | -1): number => {
    const sampleMs = (Math.round(ms / OFFSET_SAMPLE_MS) + direction) * OFFSET_SAMPLE_MS;
    return offsets.getOrInsertComputed(sampleMs, () => at(zoned, sampleMs).offset * MINUTE_MS);
  };
  return (runMs) => {
    const offsetMs = offsetMsNear(runMs, 1);
    const timeOfDayMs = (runMs + offsetMs) % DAY_MS;
    const sameDayMs = timeOfDayBefore(timeOfDayMs);
    const foundMs = sameDayMs ?? (runsEveryDay ? timeOfDayBefore(DAY_MS) : undefined);
    if (foundMs === undefined) return undefined;
    const beforeMs = runMs - timeOfDayMs + foundMs - (sameDayMs === undefined ? DAY_MS : 0);
    return offsetMsNear(beforeMs, -1) === offsetMs ? beforeMs : undefined;
  };
}

/**
 * The slot of an interval that contains `nowMs`. Replicas start their timers at different times, so time is divided
 * into fixed slots of one run each.
 */
export function currentSlot(everyMs: number, nowMs: number): PlannedRun {
  return { plannedAt: new Date(Math.floor(nowMs / everyMs) * everyMs), everyMs };
}

/** Yields the slots of an interval up to `nowMs`, newest first. */
export function* pastSlots(everyMs: number, nowMs: number): Iterable<PlannedRun> {
  for (let ms = nowMs; ms >= 0; ms -= everyMs) yield currentSlot(everyMs, ms);
}

/**
 * How long the store remembers a tick and its history, and how late after its planned time a replica's timer may fire.
 */
export function timesOf(
  { everyMs }: PlannedRun,
  isInterval: boolean,
): Pick<Tick, 'rememberMs' | 'historyMs' | 'startsWithinMs'> {
  const hundredPeriodsMs = Math.max(10 * MINUTE_MS, 100 * everyMs);
  const skewMs = Math.min(MINUTE_MS, Math.max(10 * SECOND_MS, everyMs));
  return {
    // The timers of an interval fire all through its period, so `done` has to outlast that.
    rememberMs: Math.max(Math.min(DAY_MS, hundredPeriodsMs), isInterval ? everyMs + MINUTE_MS : 0),
    historyMs: everyMs + Math.min(7 * DAY_MS, hundredPeriodsMs),
    // An interval's timer may fire at any time within the period that begins at the planned time, so allow one more
    // period.
    startsWithinMs: skewMs + (isInterval ? everyMs : 0),
  };
}

/** The expression and time zone of a recurring schedule, as in `0 6 * * * Europe/Berlin`. */
export function scheduleTextOf(cronTime: CronTime): string {
  return `${String(cronTime.source)} ${zonedDateOf(cronTime).zoneName}`;
}

export function scheduleIdOf(cronTime: CronTime): string {
  return createHash('sha256').update(scheduleTextOf(cronTime)).digest('hex').slice(0, 12);
}

/**
 * Returns `date` in milliseconds, corrected for the hour that occurs twice when clocks go back. A running timer fires a
 * daily job only in the first occurrence of that hour. But a `cron` search that starts in the second occurrence finds
 * the job there too. For such a duplicate, this returns the time of the real run in the first occurrence.
 */
function withoutRepeatedHour(cronTime: CronTime, date: CronDate): number {
  const dateMs = date.toMillis();
  if (date.plus(-HOUR_MS).offset <= date.offset) return dateMs;
  const stepMs = 15 * MINUTE_MS;
  let beforeChange = at(date, Math.floor(dateMs / stepMs) * stepMs - SECOND_MS);
  while (beforeChange.offset === date.offset) beforeChange = beforeChange.plus(-stepMs);
  const firstMs = lastDateMs(cronTime, beforeChange, 2 * HOUR_MS);
  const isSkipped = firstMs > -Infinity && cronTime.getNextDateFrom(at(date, firstMs)).toMillis() > dateMs;
  return isSkipped ? firstMs : dateMs;
}

const zonedDates = new WeakMap<CronTime, CronDate>();

/**
 * Returns an arbitrary date in the time zone of a recurring schedule. The date is cached, because `sendAt()` searches
 * for the next run on each call.
 */
function zonedDateOf(cronTime: CronTime): CronDate {
  return zonedDates.getOrInsertComputed(cronTime, () => cronTime.sendAt());
}

/** Returns `ms`, rounded down to a second, as a date in the time zone of `date`. */
function at(date: CronDate, ms: number): CronDate {
  return date.plus(Math.floor(ms / SECOND_MS) * SECOND_MS - date.toMillis());
}

/**
 * The time of the schedule's last run up to `until`, or -Infinity if there is none within `withinMs`. `cron` can only
 * search forward, so this starts the search further and further back, doubling the distance, and then bisects. That
 * takes one search if the timer fired on time, and never more than 60.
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
