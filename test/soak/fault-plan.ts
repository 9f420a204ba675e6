import type { Step } from '../../apps/demo-harness/src/faults/fault-plan.js';
import { seededRandom } from '../../apps/demo-harness/src/faults/seeded-random.js';

/** Faults of a worker process. */
const WORKER_FAULTS = ['worker paused', 'worker paused', 'worker killed'] as const;
/** Faults of a server, and of the network between it and some workers. */
const SERVER_FAULTS = [
  'network frozen',
  'network cut',
  'network slow',
  'responses lost',
  'server paused',
  'server restarted',
] as const;

/** Of one Redlock server: it comes back empty. */
const AMNESIA = 'data lost';

export const FAULT_KINDS = [...new Set([...WORKER_FAULTS, ...SERVER_FAULTS, AMNESIA] as const)];
export type FaultKind = (typeof FAULT_KINDS)[number];

export interface Fault {
  readonly kind: FaultKind;
  /** Which worker, or which server. */
  readonly target: number;
  /** Where a payment is when its worker is struck. */
  readonly step: Step;
  /** After the end of the one before it, in the same row. */
  readonly afterMs: number;
  readonly lastsMs: number;
}

export interface FaultTargets {
  readonly workers: number;
  readonly servers: number;
  /** Whether one of the lock servers may come back empty. */
  readonly mayLoseData: boolean;
}

/** Two rows of faults, side by side: in each of them one comes after the other. */
export type RoundPlan = readonly (readonly Fault[])[];

const STEPS = ['after-read', 'after-read', 'after-save'] as const;
const LONGEST_GAP_MS = 1_000;

/** The faults of one round: the same for the same seed, world and round. */
export function planRound(seed: string, targets: FaultTargets, lastsMs: number, leaseMs: number): RoundPlan {
  const random = seededRandom(numberOf(seed));
  const below = (limit: number): number => Math.floor(random() * limit);
  const oneOf = <T>(choices: readonly T[]): T => choices[below(choices.length)] as T;
  const row = (kinds: readonly FaultKind[], count: number): Fault[] => {
    const faults: Fault[] = [];
    for (let atMs = 0; atMs < lastsMs;) {
      const kind = oneOf(kinds);
      const step = oneOf(STEPS);
      const fault = {
        kind,
        target: below(count),
        step,
        afterMs: below(LONGEST_GAP_MS),
        lastsMs: durationOf(kind),
      };
      faults.push(kind === AMNESIA ? { ...fault, target: 1 + below(count - 1) } : fault);
      atMs += fault.afterMs + fault.lastsMs;
    }
    return faults;
  };
  /** A process is stopped for longer than its leases; the rest may end before them, or after. */
  const durationOf = (kind: FaultKind): number => {
    if (kind === 'worker paused') return leaseMs * 1.2 + below(leaseMs);
    return below(leaseMs * 1.5);
  };
  return [
    row(WORKER_FAULTS, targets.workers),
    row(targets.mayLoseData ? [...SERVER_FAULTS, AMNESIA] : SERVER_FAULTS, targets.servers),
  ];
}

/** FNV-1a: texts that differ in one letter have different plans. */
function numberOf(text: string): number {
  let hash = 0x811c9dc5;
  for (const letter of text) hash = Math.imul(hash ^ (letter.codePointAt(0) ?? 0), 0x01000193);
  return hash >>> 0;
}
