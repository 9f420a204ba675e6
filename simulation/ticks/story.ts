// Generates a billing job, its replicas, and the faults that strike them.
import { Dice, seedOf } from '../world/dice.js';

export const MINUTE_MS = 60_000;
export const HOUR_MS = 60 * MINUTE_MS;
export const FIRST_TICK_MS = Date.UTC(2026, 2, 1, 6);
/** The period of the frequent jobs. A slow run takes longer, so their ticks overlap. */
export const PERIOD_MS = 20_000;
export const CUSTOMERS = 4;

export interface Fault {
  /** `kill` boots a successor, and `scale down` does not. `deploy` boots the new replicas first, and `restart` last. */
  readonly kind: 'pause' | 'cut' | 'outage' | 'kill' | 'scale down' | 'deploy' | 'restart' | 'clock step';
  /** A time, or the number of a write to a tick's keys. The gaps between those are too narrow to hit by chance. */
  readonly at: { readonly ms: number } | { readonly write: number };
  readonly forMs: number;
  readonly hitsRunner: boolean;
}

export interface TickStory {
  readonly seed: number;
  readonly replicas: number;
  readonly schedule: 'daily' | 'frequent' | 'interval';
  readonly lock: { readonly onBusy?: 'skip'; readonly catchUpMs?: number; readonly ttlMs?: number };
  readonly loop: 'collects' | 'throws' | 'checks lease' | 'returns on lost lease' | 'checks shutdown';
  readonly calls: 'plain' | 'steps' | 'recovered steps';
  readonly callMs: number;
  /** The customer whose charge fails until the repair, or `start` if the job fails before its first call. */
  readonly failsAt: number | 'start' | null;
  /** The most that a replica's clock is ahead or behind. */
  readonly skewMs: number;
  readonly faults: readonly Fault[];
  /** Whether the repair comes after the `retentionMs` of the calls. */
  readonly isRepairLate: boolean;
  readonly repairFaults: readonly Fault[];
  /** The delay after which a decorator above `@Locked` retries a failed run once. Null if there is no such decorator. */
  readonly retryMs: number | null;
  /** Whether the store has `mark()` and `areTaken()`. */
  readonly batchesMarkers: boolean;
  /** Whether an operator pauses the job, runs it by hand, and resumes it. */
  readonly hasPauses: boolean;
  /** Of the job and of its calls without steps. For `stop`, the option is not set. */
  readonly onCrash: 'stop' | 'rerun' | 'reject';
}

export function tickStoryOf(seed: number): TickStory {
  const dice = new Dice(seedOf(seed));
  const faults = (length: number): Fault[] =>
    Array.from({ length }, () => ({
      kind: dice.pick(['pause', 'cut', 'outage', 'kill', 'scale down', 'deploy', 'restart', 'clock step']),
      at: dice.chance(0.6) ? { ms: dice.below(dice.pick([20_000, 60_000])) } : { write: 1 + dice.below(12) },
      forMs: dice.pick([2_000, 17_000, 40_000, 100_000]),
      hitsRunner: dice.chance(0.7),
    }));
  const schedule = dice.pick(['daily', 'daily', 'frequent', 'interval'] as const);
  return {
    seed,
    schedule,
    replicas: dice.pick([1, 1, 2, 2, 3]),
    lock: dice.pick([{}, { onBusy: 'skip' }, schedule === 'interval' ? {} : { catchUpMs: HOUR_MS }]),
    loop: dice.pick(['collects', 'throws', 'checks lease', 'returns on lost lease', 'checks shutdown']),
    calls: dice.pick(['plain', 'plain', 'steps', 'recovered steps']),
    callMs: dice.pick([300, 3_100, 6_100]),
    failsAt: dice.pick([null, null, dice.below(CUSTOMERS), dice.below(CUSTOMERS), 'start']),
    skewMs: dice.pick([0, 0, 500, 4_500]),
    faults: faults(1 + dice.below(3)),
    isRepairLate: dice.chance(0.5),
    repairFaults: faults(dice.below(2)),
    retryMs: dice.pick([null, null, 1_000, PERIOD_MS - 2_000]),
    batchesMarkers: dice.chance(0.7),
    hasPauses: dice.chance(0.4),
    onCrash: seed % 2 === 1 ? 'rerun' : dice.pick(['stop', 'stop', 'reject']),
  };
}

/** The planned times of the ticks that have customers. The later ones only push these into the past. */
export function billingTicksOf({ schedule }: TickStory): number[] {
  return (schedule === 'daily' ? [0] : [0, 1, 2]).map((index) => FIRST_TICK_MS + index * PERIOD_MS);
}
