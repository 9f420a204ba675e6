import type { Act, AccountStory, Story } from '../../world/story.js';
import type { Grant, Tape } from '../../world/tape.js';

/** One minute of three workers and their account: all that a visitor can choose. The same minute always goes the same way. */
export interface Minute {
  readonly lock: AccountStory['lock'];
  readonly seed: number;
  readonly ttlMs: number;
  /** About how long a worker stops when it stops by itself. 0: it never does. */
  readonly freezeMs: number;
  /** Until then, only the visitor makes trouble. */
  readonly quietMs: number;
  /** How many responses of the lock server get lost. */
  readonly lostPercent: number;
  /** What was done by hand, in order. */
  readonly acts: readonly Act[];
  readonly bookings?: AccountStory['bookings'];
}

export const MINUTE_MS = 60_000;
export const DEFAULTS = {
  lock: 'bare',
  ttlMs: 2_000,
  freezeMs: 4_000,
  quietMs: 0,
  lostPercent: 5,
  acts: [],
} as const;

/** The minute, as the simulated world knows it. */
export function storyOf({
  lock,
  seed,
  ttlMs,
  freezeMs,
  quietMs,
  lostPercent,
  acts,
  bookings,
}: Minute): Story {
  return {
    seed,
    machines: 3,
    users: 1,
    keys: 1,
    ttlMs,
    latencyMs: 8,
    workShare: 0,
    payments: 0,
    onCrash: 'reject',
    drift: 0,
    triesAtOnce: 0,
    tells: false,
    faults: { 'answer-lost': lostPercent / 100 },
    calmAtMs: MINUTE_MS,
    acts,
    account: { lock, freezeMs, quietMs, ...(bookings && { bookings }) },
  };
}

/** What was paid into the account by then, and is not there. */
export function lostBy(tape: Tape, atMs: number): number {
  const now = tape.balances.findLast((step) => step.atMs <= atMs);
  return now ? now.paid - now.balance : 0;
}

/** How long others have waited by then for workers that are dead, and still have the lock. */
export function waitedBy(tape: Tape, atMs: number): number {
  let sumMs = 0;
  for (const grant of tape.grants) {
    const { deadMs = Infinity } = grant;
    const endMs = Math.min(endOf(grant, atMs), atMs);
    if (deadMs >= endMs) continue;
    const waits = tape.spans.filter(
      ({ kind, fromMs, toMs }) => kind === 'waits' && fromMs < endMs && toMs > deadMs,
    );
    sumMs += endMs - Math.min(endMs, Math.max(deadMs, Math.min(...waits.map(({ fromMs }) => fromMs))));
  }
  return sumMs;
}

/** When the lock ends or has ended, as its server knows at this moment. */
export function endOf({ toMs, limits }: Grant, atMs: number): number {
  return Math.min(toMs, limits.findLast((limit) => limit.atMs <= atMs)?.endMs ?? Infinity);
}
