import { FAULT_KINDS, type FaultKind } from './fault-plan.js';

/** What one world has come to. */
export class Tally {
  payments = 0;
  /** Responses with an unknown outcome. Each was settled by a retry. */
  unknownOutcomes = 0;
  staleWritesRejected = 0;
  /** At one payment. */
  mostAttempts = 1;
  /** From the end of the last fault of a round until a key took a payment. */
  slowestWaitMs = 0;
  readonly faults = new Map<FaultKind, number>();

  constructor(
    readonly world: string,
    /** What did not add up, and why. */
    readonly broken: readonly string[],
  ) {}
}

/** For people who watch. */
export function lineOf({ world, payments, faults, broken }: Tally, sinceMs: number): string {
  const minutes = (sinceMs / 60_000).toFixed(1).padStart(5);
  const struck = [...faults.values()].reduce((sum, count) => sum + count, 0);
  const state = broken.length === 0 ? 'all in order' : 'BROKEN';
  return `${minutes} min  ${world.padEnd(16)} ${payments} payments, ${struck} faults, ${state}`;
}

/** What all worlds came to: a column for each. */
export function table(tallies: readonly Tally[]): string {
  const rows: (readonly [string, (tally: Tally) => number | string])[] = [
    ['payments', ({ payments }) => payments],
    ...FAULT_KINDS.map((kind) => [kind, ({ faults }: Tally) => faults.get(kind) ?? 0] as const),
    ['stale writes rejected', ({ staleWritesRejected }) => staleWritesRejected],
    ['unknown outcomes, settled later', ({ unknownOutcomes }) => unknownOutcomes],
    ['most attempts at a payment', ({ mostAttempts }) => mostAttempts],
    ['slowest wait after faults', ({ slowestWaitMs }) => `${(slowestWaitMs / 1_000).toFixed(1)} s`],
  ];
  const header = rowOf(
    '',
    tallies.map(({ world }) => world),
  );
  return [header, ...rows.map(([name, of]) => rowOf(name, tallies.map(of)))].join('\n');
}

function rowOf(name: string, cells: readonly (number | string)[]): string {
  return name.padEnd(32) + cells.map((cell) => String(cell).padStart(17)).join('');
}
