// Records this process's recent stale writes, forced releases, replays and contended keys, which `Reporter` publishes
// for the dashboard. Other versions read the reports, so their field names must not change.

import type { Clock } from '../runtime/clock.js';
import type { LossReason } from '../errors/errors.js';
import type { LockEvent } from '../events/events.js';
import { isTick } from '../keys/tick-keys.js';
import { recordName, type ReportedRecord, type SettledCall, type UnknownOutcome } from './call-activity.js';

/** A rejected stale write. */
export interface StaleWrite {
  readonly key: string;
  readonly entity: string;
  /** The fencing token of the write. */
  readonly token: number | null;
  /** The name of the stale owner. Null if only its token was known. */
  readonly late: string | null;
  /** The time from that owner's acquisition to the write. Null if unknown. */
  readonly heldMs: number | null;
  /** The new owner. Null if there is none, or it is unknown. */
  readonly successor: { readonly name: string; readonly token: number } | null;
  /** `old-read`: the writer still had its lock, but had read an old version of the row. */
  readonly reason?: 'old-read' | undefined;
  /** Why the writer had lost its lock. Absent if it had not noticed that, and in the reports of 1.7. */
  readonly loss?: LossReason | undefined;
  readonly agoMs: number;
}

/** A lock that an operator force-released. */
export interface ForceReleasedLock {
  readonly key: string;
  readonly token: number;
  readonly holder: string;
  readonly reason: string;
  readonly agoMs: number;
}

/** Totals grouped by a name, such as a lock key or an entity. The largest total comes first. */
interface RecentSums {
  readonly sums: readonly (readonly [name: string, sum: number])[];
  /** The grand total. It includes the names that `sums` omits because there are too many. */
  readonly total: number;
  /** The age of the oldest data in the sums. */
  readonly sinceMs: number;
}

/** The recent activity of one process, or of all. All lists are bounded. */
export interface RecentActivity {
  /** The latest stale writes of the last day, newest first. */
  readonly lateWrites: readonly StaleWrite[];
  /** The number of rejected stale writes in the last day, by entity. */
  readonly refused: RecentSums;
  /** The latest forced releases of the last day, newest first. */
  readonly taken: readonly ForceReleasedLock[];
  /** The number of replays of idempotent calls in the last day, by operation name or key template. */
  readonly repeats: RecentSums;
  /** Milliseconds that calls have waited in the last 15 minutes, by key. */
  readonly waits: RecentSums;
  /** The number of recent lock timeouts, by the token and key of the holder that caused them ({@link grantName}). */
  readonly timeouts: RecentSums;
  /** The number of writes in the last day that were allowed although no fence protected them, by entity. */
  readonly unguarded: RecentSums;
  /** Guard violations of the last day. Each name is the JSON of `[entity, path, problem, site, fix]`. Older replicas do not report them. */
  readonly violations?: RecentSums;
  /** When a loss of the idempotency records was last detected, if that was in the last day. Older replicas do not report it. */
  readonly recordsLostAgoMs?: number;
  /**
   * The number of recent retries that failed because their idempotency record was still running, or was abandoned and
   * needs an operator. Grouped by record ({@link recordName}). This field and the next three are absent when empty.
   */
  readonly failedRetries?: RecentSums;
  /**
   * How often a retry took over the idempotency record of an earlier attempt in the last day, by operation name or key
   * template.
   */
  readonly takeovers?: RecentSums;
  /** The latest unknown outcomes of the last day, newest first. */
  readonly unknownOutcomes?: readonly UnknownOutcome[];
  /** The latest changes that operators made to idempotent calls in the last day, newest first. */
  readonly settled?: readonly SettledCall[];
}

/**
 * A name for one acquisition of a lock, made of its token and key. It identifies the owner even if several tenants use
 * the key.
 */
export function grantName({ key, token }: { readonly key: string; readonly token: number | null }): string {
  return `${token} ${key}`;
}

const DAY_MS = 86_400_000;
const WAITS_MS = 900_000;
/**
 * The time window in which a process counts lock timeouts for its activity report. The dashboard keeps using a report's
 * counts for the longer {@link WAITS_MS}, so a caller that retries only every few minutes stays visible.
 */
const TIMEOUTS_MS = 600_000;
/** The maximum length of each list in one process's report. */
export const MAX_REPORTED = 5;
const MAX_TIMEOUTS = 20;
const MAX_VIOLATIONS = 25;
const MAX_RECORDS = 20;
/** The maximum length of each list after the reports are merged. */
const MAX_SHOWN = 50;
const MAX_REASON_LENGTH = 200;
/** A wait for a lock that is shorter than this is left out of the activity report. */
const SHORTEST_WAIT_MS = 50;
/** A lock timeout is not reported if the holder has had the lock for less than this. */
const SHORTEST_HOLD_MS = 1_000;

/** The recent activity of this process in one store. */
export class ActivityLog {
  readonly #staleWrites: Timed<StaleWrite>[] = [];
  readonly #forcedReleases: Timed<ForceReleasedLock>[] = [];
  readonly #rejectedWrites: Tally;
  readonly #replays: Tally;
  readonly #waits: Tally;
  readonly #timeouts: Tally;
  readonly #unguarded: Tally;
  readonly #violations: Tally;
  readonly #failedRetries: Tally;
  readonly #takeovers: Tally;
  #unknownOutcomes: Timed<UnknownOutcome>[] = [];
  readonly #settled: Timed<SettledCall>[] = [];
  /** The latest lost locks, by {@link grantName}. */
  readonly #losses = new Map<string, LossReason>();
  readonly #holds = new Map<string, number[]>();
  #recordsLostAtMs = -Infinity;
  /** True if activity has been recorded since this process last published its report to the store. */
  isDirty = false;

  /** @param onChange called when there is something to publish */
  constructor(
    private readonly clock: Clock,
    private readonly onChange: () => void,
  ) {
    this.#rejectedWrites = new Tally(clock, DAY_MS);
    this.#replays = new Tally(clock, DAY_MS);
    this.#waits = new Tally(clock, WAITS_MS);
    this.#timeouts = new Tally(clock, TIMEOUTS_MS);
    this.#violations = new Tally(clock, DAY_MS);
    this.#unguarded = new Tally(clock, DAY_MS);
    this.#failedRetries = new Tally(clock, TIMEOUTS_MS);
    this.#takeovers = new Tally(clock, DAY_MS);
  }

  /**
   * Adds a lock event, such as a timeout or a stale write, to the recent activity. Frequent events that occur for every
   * lock do not come through here: their sources call the methods below directly.
   */
  note(event: LockEvent): void {
    switch (event.type) {
      case 'refused':
        this.#noteTimeout(event);
        return this.noteWait(event.key, event.waitedMs);
      case 'gave-up':
        return this.noteWait(event.key, event.waitedMs);
      case 'stale-write-refused': {
        const { key, entity, token, late, heldMs, successor, reason } = event;
        this.#rejectedWrites.add(entity, 1);
        const loss = this.#losses.get(grantName(event));
        return this.#add(this.#staleWrites, { key, entity, token, late, heldMs, successor, reason, loss });
      }
      case 'lease-lost':
        if (this.#losses.size === MAX_NAMES) this.#losses.delete(this.#losses.keys().next().value as string);
        return void this.#losses.set(grantName(event), event.reason);
      case 'released-by-hand': {
        const { key, token, holder, reason } = event;
        return this.#add(this.#forcedReleases, {
          key,
          token,
          holder: holder.name,
          reason: reason.slice(0, MAX_REASON_LENGTH),
        });
      }
      case 'guard-violation': {
        const { entity, path, problem, site, fix } = event;
        return this.#count(this.#violations, JSON.stringify([entity, path, problem, site, fix]), 1);
      }
      case 'unfenced-write':
        if (!event.refused) this.#count(this.#unguarded, event.entity, 1);
    }
  }

  /**
   * Records a wait for a lock. Ticks of scheduled jobs are left out: standby replicas wait for them by design, which is
   * not contention.
   */
  noteWait(key: string, waitedMs: number): void {
    if (waitedMs >= SHORTEST_WAIT_MS && !isTick(key)) this.#count(this.#waits, key, waitedMs);
  }

  /**
   * Counts a lock timeout against the holder that caused it. Skipped if the call hardly waited, or if the holder is
   * unknown or has only just acquired the lock.
   */
  #noteTimeout({ key, waitedMs, holder }: Extract<LockEvent, { type: 'refused' }>): void {
    if (!holder?.token || waitedMs < SHORTEST_WAIT_MS) return;
    if ((holder.heldMs ?? Infinity) < SHORTEST_HOLD_MS) return;
    this.#count(this.#timeouts, grantName({ key, token: holder.token }), 1);
  }

  /** Counts a replay of an idempotent call. */
  noteRepeat(label: string): void {
    this.#count(this.#replays, label, 1);
  }

  noteFailedRetry(record: ReportedRecord): void {
    this.#count(this.#failedRetries, recordName(record), 1);
  }

  noteTakeover(label: string): void {
    this.#count(this.#takeovers, label, 1);
  }

  noteUnknownOutcome(record: ReportedRecord): void {
    this.#unknownOutcomes = this.#unknownOutcomes.filter(({ item }) => item.id !== record.id);
    this.#add(this.#unknownOutcomes, record, MAX_RECORDS);
  }

  noteSettled(call: Omit<SettledCall, 'agoMs'>): void {
    this.#add(this.#settled, { ...call, reason: call.reason.slice(0, MAX_REASON_LENGTH) }, MAX_RECORDS);
  }

  noteRecordLoss(): void {
    this.#recordsLostAtMs = this.clock.monotonicMs();
    this.#markDirty();
  }

  /**
   * How long locks with this key template are usually held: the median of the latest hold times. Undefined until there
   * are enough samples.
   */
  usualMs(template: string): number | undefined {
    const holds = this.#holds.get(template);
    if (!holds || holds.length < MIN_HOLD_SAMPLES) return undefined;
    return [...holds].sort((one, next) => one - next)[holds.length >> 1];
  }

  /** The activity to publish in this process's report. Undefined if nothing has happened. */
  get recent(): RecentActivity | undefined {
    const violations = this.#violations.largest(MAX_VIOLATIONS);
    const calls = withoutEmpty({
      failedRetries: this.#failedRetries.largest(MAX_RECORDS),
      takeovers: this.#takeovers.largest(MAX_RECORDS),
      unknownOutcomes: this.#ofLastDay(this.#unknownOutcomes),
      settled: this.#ofLastDay(this.#settled),
    });
    const activity: RecentActivity = {
      ...calls,
      lateWrites: this.#ofLastDay(this.#staleWrites),
      taken: this.#ofLastDay(this.#forcedReleases),
      refused: this.#rejectedWrites.largest(MAX_REPORTED),
      repeats: this.#replays.largest(MAX_REPORTED),
      waits: this.#waits.largest(MAX_REPORTED),
      timeouts: this.#timeouts.largest(MAX_TIMEOUTS),
      unguarded: this.#unguarded.largest(MAX_REPORTED),
      ...(violations.total > 0 && { violations }),
      ...recordLoss(this.clock.monotonicMs() - this.#recordsLostAtMs),
    };
    if (activity.recordsLostAgoMs !== undefined || Object.keys(calls).length > 0) return activity;
    const { lateWrites, taken, refused, repeats, waits, unguarded } = activity;
    const amounts = [
      lateWrites.length,
      taken.length,
      refused.total,
      repeats.total,
      waits.total,
      unguarded.total,
      violations.total,
    ];
    return amounts.some((amount) => amount > 0) ? activity : undefined;
  }

  #add<T>(list: Timed<T>[], item: Omit<T, 'agoMs'>, limit = MAX_REPORTED): void {
    list.unshift({ item, atMs: this.clock.monotonicMs() });
    list.splice(limit);
    this.#markDirty();
  }

  #count(tally: Tally, name: string, amount: number): void {
    tally.add(name, amount);
    this.#markDirty();
  }

  #markDirty(): void {
    this.isDirty = true;
    this.onChange();
  }

  noteHold(template: string, heldMs: number): void {
    const holds = this.#holds.get(template);
    if (holds) {
      if (holds.length === MAX_HOLD_SAMPLES) holds.shift();
      holds.push(heldMs);
    } else if (this.#holds.size < MAX_NAMES) this.#holds.set(template, [heldMs]);
  }

  #ofLastDay<T>(list: readonly Timed<T>[]): T[] {
    const nowMs = this.clock.monotonicMs();
    return list
      .filter(({ atMs }) => nowMs - atMs < DAY_MS)
      .map(({ item, atMs }) => ({ ...item, agoMs: nowMs - atMs }) as T);
  }
}

interface Timed<T> {
  readonly item: Omit<T, 'agoMs'>;
  readonly atMs: number;
}

/** How many hold times must be known before their median is reported as a lock's usual duration. */
const MIN_HOLD_SAMPLES = 3;
const MAX_HOLD_SAMPLES = 15;
const MAX_NAMES = 200;
const SLOTS = 8;

/**
 * Sums amounts by name over a sliding time window. Names such as lock keys come from requests, so only the largest sums
 * are retained, to bound memory.
 */
class Tally {
  readonly #slots: { readonly sinceMs: number; sums: Map<string, number>; total: number }[] = [];

  constructor(
    private readonly clock: Clock,
    private readonly lengthMs: number,
  ) {}

  add(name: string, amount: number): void {
    const nowMs = this.clock.monotonicMs();
    let slot = this.#slots.at(-1);
    if (!slot || nowMs - slot.sinceMs >= this.lengthMs / SLOTS) {
      slot = { sinceMs: nowMs, sums: new Map(), total: 0 };
      this.#slots.push(slot);
      this.#dropOld(nowMs);
    }
    slot.total += amount;
    slot.sums.set(name, (slot.sums.get(name) ?? 0) + amount);
    if (slot.sums.size > MAX_NAMES) slot.sums = new Map(largestOf(slot.sums, MAX_NAMES / 2));
  }

  largest(limit: number): RecentSums {
    const nowMs = this.clock.monotonicMs();
    this.#dropOld(nowMs);
    const [oldest] = this.#slots;
    const all = summed(this.#slots.flatMap(({ sums }) => [...sums]));
    const total = this.#slots.reduce((sum, slot) => sum + slot.total, 0);
    return { sums: largestOf(all, limit), total, sinceMs: oldest ? nowMs - oldest.sinceMs : 0 };
  }

  #dropOld(nowMs: number): void {
    while (this.#slots[0] && nowMs - this.#slots[0].sinceMs >= this.lengthMs) this.#slots.shift();
  }
}

type Sums = RecentSums['sums'];

function summed(parts: Sums): Map<string, number> {
  const all = new Map<string, number>();
  for (const [name, sum] of parts) all.set(name, (all.get(name) ?? 0) + sum);
  return all;
}

function largestOf(sums: ReadonlyMap<string, number>, limit: number): Sums {
  return [...sums].sort(([, one], [, next]) => next - one).slice(0, limit);
}

/** Merges the reports of several processes. */
export function mergeActivity(reported: readonly RecentActivity[]): RecentActivity {
  const newest = <T extends { readonly agoMs: number }>(items: readonly T[]): T[] =>
    [...items].sort((one, next) => one.agoMs - next.agoMs).slice(0, MAX_SHOWN);
  const mergeSums = (parts: readonly RecentSums[]): RecentSums => ({
    sums: largestOf(summed(parts.flatMap(({ sums }) => sums)), MAX_SHOWN),
    total: parts.reduce((sum, { total }) => sum + total, 0),
    sinceMs: Math.max(0, ...parts.map(({ sinceMs }) => sinceMs)),
  });
  return {
    lateWrites: newest(reported.flatMap(({ lateWrites }) => lateWrites)),
    taken: newest(reported.flatMap(({ taken }) => taken)),
    refused: mergeSums(reported.map(({ refused }) => refused)),
    repeats: mergeSums(reported.map(({ repeats }) => repeats)),
    waits: mergeSums(reported.map(({ waits }) => waits)),
    timeouts: mergeSums(reported.map(({ timeouts }) => timeouts)),
    unguarded: mergeSums(reported.map(({ unguarded }) => unguarded)),
    violations: mergeSums(reported.flatMap(({ violations }) => violations ?? [])),
    ...withoutEmpty({
      failedRetries: mergeSums(reported.flatMap(({ failedRetries }) => failedRetries ?? [])),
      takeovers: mergeSums(reported.flatMap(({ takeovers }) => takeovers ?? [])),
      unknownOutcomes: newest(reported.flatMap(({ unknownOutcomes }) => unknownOutcomes ?? [])),
      settled: newest(reported.flatMap(({ settled }) => settled ?? [])),
    }),
    ...recordLoss(Math.min(...reported.map(({ recordsLostAgoMs = Infinity }) => recordsLostAgoMs))),
  };
}

/**
 * Brings a report that was written `ageMs` ago up to date, by adding `ageMs` to each age in it. A set of sums is
 * dropped entirely once its oldest data is outside its time window.
 */
export function ageActivity(activity: RecentActivity, ageMs: number): RecentActivity {
  const items = <T extends { readonly agoMs: number }>(reported: readonly T[]): T[] =>
    reported.map((item) => ({ ...item, agoMs: item.agoMs + ageMs })).filter(({ agoMs }) => agoMs < DAY_MS);
  const sums = (reported: RecentSums, lengthMs: number): RecentSums =>
    reported.sinceMs + ageMs < lengthMs
      ? { ...reported, sinceMs: reported.sinceMs + ageMs }
      : { sums: [], total: 0, sinceMs: 0 };
  return {
    lateWrites: items(activity.lateWrites),
    taken: items(activity.taken),
    refused: sums(activity.refused, DAY_MS),
    repeats: sums(activity.repeats, DAY_MS),
    waits: sums(activity.waits, WAITS_MS),
    timeouts: sums(activity.timeouts, WAITS_MS),
    unguarded: sums(activity.unguarded, DAY_MS),
    ...(activity.violations && { violations: sums(activity.violations, DAY_MS) }),
    ...withoutEmpty({
      failedRetries: activity.failedRetries && sums(activity.failedRetries, WAITS_MS),
      takeovers: activity.takeovers && sums(activity.takeovers, DAY_MS),
      unknownOutcomes: items(activity.unknownOutcomes ?? []),
      settled: items(activity.settled ?? []),
    }),
    ...recordLoss((activity.recordsLostAgoMs ?? Infinity) + ageMs),
  };
}

type CallActivity = Pick<RecentActivity, 'failedRetries' | 'takeovers' | 'unknownOutcomes' | 'settled'>;

function withoutEmpty(activity: CallActivity): CallActivity {
  return Object.fromEntries(
    Object.entries(activity).filter(([, part]) => part && ('total' in part ? part.total : part.length) > 0),
  );
}

function recordLoss(agoMs: number): Pick<RecentActivity, 'recordsLostAgoMs'> {
  return agoMs < DAY_MS ? { recordsLostAgoMs: agoMs } : {};
}

/** How long the store retains a report that contains activity. */
export const ACTIVITY_RETENTION_MS = DAY_MS;
