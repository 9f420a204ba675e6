/* Generates concurrent Prisma programs. Each write creates a row of its own, so the table shows which ones committed. */

export interface Write {
  readonly kind: 'write';
  readonly row: number;
}

/** It creates its rows, and then reads, increments and reads the first of them. */
export interface Batch {
  readonly kind: 'batch';
  readonly rows: readonly number[];
  readonly fault?: { readonly kind: Fault; readonly at: number } | undefined;
}

/** A batch of reads, of which one fails. */
export interface FailingReads {
  readonly kind: 'reads';
}

export interface Savepoint {
  readonly kind: 'savepoint';
  readonly branches: Branches;
  readonly throws: boolean;
}

export interface Pause {
  readonly kind: 'pause';
  readonly turns: number;
}

export type Step = Write | Batch | FailingReads | Savepoint | Pause;
/** The branches run side by side, and each catches the errors of its steps. */
export type Branches = readonly (readonly Step[])[];
export type Fault = (typeof FAULTS)[number];

export interface Program {
  readonly branches: Branches;
  readonly ending: (typeof ENDINGS)[number];
  /** How many steps start before an ending other than `returns` happens. */
  readonly endsAfter: number;
}

const FAULTS = ['missing row', 'duplicate key', 'invalid argument'] as const;
const ENDINGS = ['returns', 'returns', 'returns', 'returns early', 'throws', 'loses its lock'] as const;
const DEEPEST_SAVEPOINT = 2;

export function generateProgram(random: () => number): Program {
  const below = (limit: number) => Math.floor(random() * limit);
  const oneOf = <T>(choices: readonly T[]) => choices[below(choices.length)] as T;
  const upTo = <T>(most: number, make: (index: number) => T) =>
    Array.from({ length: 1 + below(most) }, (_, index) => make(index));
  let [rows, steps] = [0, 0];

  function step(depth: number, mayNest: boolean): Step {
    steps += 1;
    const kind = oneOf([
      'write',
      'write',
      'batch',
      'batch',
      'reads',
      'pause',
      'savepoint',
      'savepoint',
    ] as const);
    if (kind === 'savepoint' && mayNest)
      return { kind, branches: branches(depth + 1), throws: random() < 0.3 };
    if (kind === 'write') return { kind, row: (rows += 1) };
    if (kind === 'reads') return { kind };
    if (kind === 'pause') return { kind, turns: below(40) };
    const created = upTo(3, () => (rows += 1));
    const fault = random() < 0.4 ? { kind: oneOf(FAULTS), at: 1 + below(created.length) } : undefined;
    return { kind: 'batch', rows: created, fault };
  }

  // Prisma rejects two savepoints side by side, so only the first branch has any.
  function branches(depth: number): Branches {
    return upTo(3, (index) => upTo(3, () => step(depth, index === 0 && depth < DEEPEST_SAVEPOINT)));
  }

  return { branches: branches(0), ending: oneOf(ENDINGS), endsAfter: 1 + below(steps) };
}
