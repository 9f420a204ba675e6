import { Dice, seedOf } from './dice.js';

/**
 * Everything that decides what happens in a run. The same story gives the same run, to the last event. It is plain JSON, so it can be sent to
 * another person.
 */
export interface Story {
  readonly seed: number;
  readonly machines: number;
  /** Users at each machine, who send one request after the other. */
  readonly users: number;
  /** How many things there are that need a lock. */
  readonly keys: number;
  readonly ttlMs: number;
  /** How long calls wait for an unavailable server. Absent: the option is not set. */
  readonly outageWaitMs?: number;
  /** How long a message usually takes. */
  readonly latencyMs: number;
  /** How much users do under a lock, as a share of the ttl. */
  readonly workShare: number;
  /** How often users pay with `runOnce()` instead of taking a lock. */
  readonly payments: number;
  /** What happens to a payment whose process has crashed. For `stop`, the option is not set. */
  readonly onCrash: 'stop' | 'rerun' | 'reject';
  /** Whether all payments take turns under one lock. */
  readonly paysUnderLock?: boolean;
  /** Whether payments run as a method without `@CurrentAttempt()` does, which can have no steps. */
  readonly paysAsMethod?: boolean;
  /** The clocks of two machines differ by up to this share. The core promises to bear 0.01. */
  readonly drift: number;
  /** How many commands the lock server takes from one process at a time. 0: any number. */
  readonly triesAtOnce: number;
  /** Whether the lock server notifies waiters that a key is free. */
  readonly tells: boolean;
  /** How often each fault strikes, per message. */
  readonly faults: Readonly<Partial<Record<FaultKind, number>>>;
  /** From then on, nothing new begins and nothing breaks, and everything has to come to an end. */
  readonly calmAtMs: number;
  /** Only these faults strike. Absent: all that the dice say. */
  readonly only?: readonly string[];
  /** From these moments on, other dice say which faults strike. */
  readonly turns?: readonly { readonly atMs: number; readonly seed: number }[];
  /** What the user does by hand. */
  readonly acts?: readonly Act[];
  /** Every user acquires a lock and extends it to this share of the ttl. Absent: few do. */
  readonly extendShare?: number;
  /** Makes the story a deployment: see deployment.ts. The grace period of each shutdown, as a share of the ttl. */
  readonly graceShare?: number;
  /** Makes the story one of payments with steps: see billing/. What the provider offers against a repeated request. */
  readonly provider?: 'keys' | 'look-up' | 'neither';
  /** Instead of all other users, there is one worker on each machine, and all of them book payments into one account. */
  readonly account?: AccountStory;
}

/** What is special about a story of the page "Break it yourself". */
export interface AccountStory {
  /** `bare`: a key that expires, without this library. `checks`: with its lock, but without a guard in the database. */
  readonly lock: 'bare' | 'checks' | 'fenced';
  /** About how long a worker stops when it stops by itself. 0: it never does. */
  readonly freezeMs: number;
  /** Until then, no worker freezes or dies by itself. */
  readonly quietMs: number;
  /** All that is booked. Absent: the dice say it, and also who freezes and who dies. */
  readonly bookings?: readonly { readonly atMs: number; readonly worker: number; readonly amount: number }[];
}

/** What can go wrong with a message, and around it. */
export const FAULT_KINDS = [
  'request-lost',
  'request-late',
  'answer-lost',
  'answer-late',
  'sent-twice',
  'server-error',
  'cut-off',
  'machine-stops',
  'machine-sleeps',
  'machine-dies',
  'clock-jumps',
  'server-restarts',
  'server-fails-over',
] as const;
export type FaultKind = (typeof FAULT_KINDS)[number];

export interface Act {
  readonly atMs: number;
  readonly machine: number;
  readonly what: 'stop' | 'wake' | 'kill' | 'cut' | 'mend';
}

/** How often a fault strikes, compared with the others. */
const WEIGHTS: Readonly<Record<FaultKind, number>> = {
  'request-lost': 3,
  'request-late': 4,
  'answer-lost': 4,
  'answer-late': 5,
  'sent-twice': 3,
  'server-error': 2,
  'cut-off': 2,
  'machine-stops': 2,
  'machine-sleeps': 1,
  'machine-dies': 0.5,
  'clock-jumps': 1,
  'server-restarts': 0.4,
  'server-fails-over': 0.3,
};

/**
 * A story like no other. Each has only some kinds of faults, and its own measures of everything: with all faults at once, nothing would ever
 * get far enough to break in an interesting way.
 */
export function storyOf(seed: number): Story {
  const dice = new Dice(seedOf(seed, 77));
  const ttlMs = Math.round(dice.pick([400, 1_000, 3_000, 15_000, 60_000]));
  const isCalm = dice.chance(0.04);
  const kinds = FAULT_KINDS.filter(() => dice.chance(0.5));
  // A machine that has slept knows only from its wall clock how late it is. If that was changed as well, it cannot know.
  const struck = kinds.filter((kind) => kind !== 'clock-jumps' || !kinds.includes('machine-sleeps'));
  const total = struck.reduce((sum, kind) => sum + WEIGHTS[kind], 0);
  const share = dice.spread(0.06, 0.3);
  const paymentDice = new Dice(seedOf(seed, 80));
  return {
    seed,
    machines: 2 + Math.floor(dice.next() * 3),
    users: 1 + Math.floor(dice.next() * 4),
    keys: 1 + Math.floor(dice.next() * 3),
    ttlMs,
    latencyMs: dice.spread(0.3, Math.min(40, ttlMs / 15)),
    workShare: dice.chance(0.5) ? dice.spread(0.03, 0.5) : dice.spread(0.5, 3),
    payments: dice.pick([0, 0, 0.3, 1]),
    onCrash: dice.pick(['rerun', paymentDice.pick(['stop', 'stop', 'reject'] as const)]),
    paysUnderLock: paymentDice.chance(0.5),
    paysAsMethod: paymentDice.chance(0.6),
    drift: struck.includes('machine-sleeps') ? 0.003 : dice.pick([0, 0.009]),
    triesAtOnce: dice.pick([0, 0, 1, 2]),
    tells: dice.chance(0.5),
    faults: isCalm ? {} : Object.fromEntries(struck.map((kind) => [kind, (WEIGHTS[kind] / total) * share])),
    calmAtMs: Math.round(ttlMs * dice.pick([0.7, 3, 6, 6]) + 3_000),
    outageWaitMs: dice.pick([0, 0, ttlMs, 20_000, 30_000]),
  };
}

/** A story with scheduled runs, nested calls and graceful shutdowns. Half have no faults, so that every run has to end. */
export function deploymentOf(seed: number): Story {
  const dice = new Dice(seedOf(seed, 78));
  return { ...storyOf(seed), graceShare: dice.spread(0.02, 4), ...(dice.chance(0.5) && { faults: {} }) };
}

/** A story of payments with steps. */
export function billingOf(seed: number): Story {
  const story = storyOf(seed);
  const provider = new Dice(seedOf(seed, 79)).pick(['keys', 'look-up', 'neither'] as const);
  // A look-up relies on the wall clocks for `inFlightMs`.
  const faults = Object.entries(story.faults).filter(
    ([kind]) => provider !== 'look-up' || kind !== 'clock-jumps',
  );
  return {
    ...story,
    provider,
    faults: Object.fromEntries(faults),
    calmAtMs: story.calmAtMs + story.ttlMs * 6,
  };
}
