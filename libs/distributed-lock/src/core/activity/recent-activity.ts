import type { Clock } from '../runtime/clock.js';
import type { LockEvent } from '../runtime/events.js';

/*
 * Recent stale writes, forced releases, replays and contended keys. Each process records its own, and
 * `Reporter` publishes them. Other versions read the reports, so their field names must not change.
 */

/** A rejected stale write. */
export interface StaleWrite {
  readonly key: string;
  readonly entity: string;
  /** The token that the write came with. */
  readonly token: number | null;
  /** Who wrote. Null: only its token was known. */
  readonly late: string | null;
  /** How long before the write this owner had got the lock. Null: it is not known. */
  readonly heldMs: number | null;
  /** The new owner. Null if there is none, or it is unknown. */
  readonly successor: { readonly name: string; readonly token: number } | null;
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

/** Sums by name, the largest first. */
export interface RecentSums {
  readonly sums: readonly (readonly [name: string, sum: number])[];
  /** With names that are not in `sums`, because there are too many. */
  readonly total: number;
  /** How far back the oldest part of them goes. */
  readonly sinceMs: number;
}

/** The recent activity of one process, or of all. All lists are bounded. */
export interface RecentActivity {
  /** The latest of the last day, the newest first. */
  readonly lateWrites: readonly StaleWrite[];
  /** Stale writes of the last day: by entity. */
  readonly refused: RecentSums;
  /** Of the last day, the newest first. */
  readonly taken: readonly ForceReleasedLock[];
  /** Replays of idempotent calls in the last day: by label. */
  readonly repeats: RecentSums;
  /** Milliseconds that calls have waited for a key in the last quarter of an hour: by key. */
  readonly waits: RecentSums;
  /** Lock timeouts of the last minutes: by {@link grantName} of the holder. */
  readonly timeouts: RecentSums;
  /** Writes of the last day that no lock guarded, and that passed: by entity. */
  readonly unguarded: RecentSums;
  /** Guard violations of the last day. Each name is the JSON of `[entity, path, problem, site, fix]`. Older replicas do not report them. */
  readonly violations?: RecentSums;
  /** When a loss of the idempotency records was last detected, if that was in the last day. Older replicas do not report it. */
  readonly recordsLostAgoMs?: number;
}

/** Identifies one owner of a key, across tenants. */
export function grantName({ key, token }: { readonly key: string; readonly token: number | null }): string {
  return `${token} ${key}`;
}

const DAY_MS = 86_400_000;
const WAITS_MS = 900_000;
/** Readers keep timeouts for {@link WAITS_MS}, so a caller that retries every few minutes stays visible. */
const TIMEOUTS_MS = 600_000;
/** Of each list, for each process. */
export const MAX_REPORTED = 5;
const MOST_TIMEOUTS = 20;
const MOST_VIOLATIONS = 25;
/** Of each list, when those of all processes are put together. */
const MOST_SHOWN = 50;
const LONGEST_REASON = 200;
/** Shorter waits are not worth a report. */
const SHORTEST_WAIT_MS = 50;
/** Shorter holds are not reported. */
const SHORTEST_HOLD_MS = 1_000;

/** The share of one process. */
export class ActivityLog {
  readonly #lateWrites: Timed<StaleWrite>[] = [];
  readonly #taken: Timed<ForceReleasedLock>[] = [];
  readonly #refused: Tally;
  readonly #repeats: Tally;
  readonly #waits: Tally;
  readonly #timeouts: Tally;
  readonly #unguarded: Tally;
  readonly #violations: Tally;
  readonly #holds = new Map<string, number[]>();
  #recordsLostAtMs = -Infinity;
  /** True while there is unpublished activity. */
  isDirty = false;

  /** @param onChange called when there is something to publish */
  constructor(
    private readonly clock: Clock,
    private readonly onChange: () => void,
  ) {
    this.#refused = new Tally(clock, DAY_MS);
    this.#repeats = new Tally(clock, DAY_MS);
    this.#waits = new Tally(clock, WAITS_MS);
    this.#timeouts = new Tally(clock, TIMEOUTS_MS);
    this.#violations = new Tally(clock, DAY_MS);
    this.#unguarded = new Tally(clock, DAY_MS);
  }

  /** Called with the rarer events. What happens to each lock comes by the methods below. */
  note(event: LockEvent): void {
    switch (event.type) {
      case 'refused':
        this.#noteTimeout(event);
        return this.noteWait(event.key, event.waitedMs);
      case 'gave-up':
        return this.noteWait(event.key, event.waitedMs);
      case 'stale-write-refused': {
        const { key, entity, token, late, heldMs, successor } = event;
        this.#refused.add(entity, 1);
        return this.#add(this.#lateWrites, { key, entity, token, late, heldMs, successor });
      }
      case 'released-by-hand': {
        const { key, token, holder, reason } = event;
        return this.#add(this.#taken, {
          key,
          token,
          holder: holder.name,
          reason: reason.slice(0, LONGEST_REASON),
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

  noteWait(key: string, waitedMs: number): void {
    if (waitedMs >= SHORTEST_WAIT_MS) this.#count(this.#waits, key, waitedMs);
  }

  /** A call that did not wait is not counted as a timeout. */
  #noteTimeout({ key, waitedMs, holder }: Extract<LockEvent, { type: 'refused' }>): void {
    if (!holder?.token || waitedMs < SHORTEST_WAIT_MS) return;
    if ((holder.heldMs ?? Infinity) < SHORTEST_HOLD_MS) return;
    this.#count(this.#timeouts, grantName({ key, token: holder.token }), 1);
  }

  /** Counts a replay of an idempotent call. */
  noteRepeat(label: string): void {
    this.#count(this.#repeats, label, 1);
  }

  noteRecordLoss(): void {
    this.#recordsLostAtMs = this.clock.monotonicMs();
    this.#markDirty();
  }

  /** How long work under locks of this template usually takes: the median of the latest. Undefined until it is known. */
  usualMs(template: string): number | undefined {
    const holds = this.#holds.get(template);
    if (!holds || holds.length < FEWEST_HOLDS) return undefined;
    return [...holds].sort((one, next) => one - next)[holds.length >> 1];
  }

  /** Undefined if nothing has happened. */
  get recent(): RecentActivity | undefined {
    const violations = this.#violations.largest(MOST_VIOLATIONS);
    const activity: RecentActivity = {
      lateWrites: this.#ofToday(this.#lateWrites),
      taken: this.#ofToday(this.#taken),
      refused: this.#refused.largest(MAX_REPORTED),
      repeats: this.#repeats.largest(MAX_REPORTED),
      waits: this.#waits.largest(MAX_REPORTED),
      timeouts: this.#timeouts.largest(MOST_TIMEOUTS),
      unguarded: this.#unguarded.largest(MAX_REPORTED),
      ...(violations.total > 0 && { violations }),
      ...recordLoss(this.clock.monotonicMs() - this.#recordsLostAtMs),
    };
    if (activity.recordsLostAgoMs !== undefined) return activity;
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

  #add<T>(list: Timed<T>[], item: Omit<T, 'agoMs'>): void {
    list.unshift({ item, atMs: this.clock.monotonicMs() });
    list.splice(MAX_REPORTED);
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
      if (holds.length === HOLDS_KEPT) holds.shift();
      holds.push(heldMs);
    } else if (this.#holds.size < MOST_NAMES) this.#holds.set(template, [heldMs]);
  }

  #ofToday<T>(list: readonly Timed<T>[]): T[] {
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

/** A median of fewer holds says little. */
const FEWEST_HOLDS = 3;
const HOLDS_KEPT = 15;
const MOST_NAMES = 200;
const SLOTS = 8;

/** Sums by name, of a time that goes back from now. Keys come from requests, so it keeps the largest only. */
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
    if (slot.sums.size > MOST_NAMES) slot.sums = new Map(largestOf(slot.sums, MOST_NAMES / 2));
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
    [...items].sort((one, next) => one.agoMs - next.agoMs).slice(0, MOST_SHOWN);
  const joined = (parts: readonly RecentSums[]): RecentSums => ({
    sums: largestOf(summed(parts.flatMap(({ sums }) => sums)), MOST_SHOWN),
    total: parts.reduce((sum, { total }) => sum + total, 0),
    sinceMs: Math.max(0, ...parts.map(({ sinceMs }) => sinceMs)),
  });
  return {
    lateWrites: newest(reported.flatMap(({ lateWrites }) => lateWrites)),
    taken: newest(reported.flatMap(({ taken }) => taken)),
    refused: joined(reported.map(({ refused }) => refused)),
    repeats: joined(reported.map(({ repeats }) => repeats)),
    waits: joined(reported.map(({ waits }) => waits)),
    timeouts: joined(reported.map(({ timeouts }) => timeouts)),
    unguarded: joined(reported.map(({ unguarded }) => unguarded)),
    violations: joined(reported.flatMap(({ violations }) => violations ?? [])),
    ...recordLoss(Math.min(...reported.map(({ recordsLostAgoMs = Infinity }) => recordsLostAgoMs))),
  };
}

/** What is left of a report that was written `ageMs` ago. Sums that may go back too far are dropped as a whole. */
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
    ...recordLoss((activity.recordsLostAgoMs ?? Infinity) + ageMs),
  };
}

function recordLoss(agoMs: number): Pick<RecentActivity, 'recordsLostAgoMs'> {
  return agoMs < DAY_MS ? { recordsLostAgoMs: agoMs } : {};
}

/** How long others may want to read it. */
export const ACTIVITY_RETENTION_MS = DAY_MS;
