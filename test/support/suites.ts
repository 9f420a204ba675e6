// How a file `*.both.spec.ts` says which suite runs a block. Plain `jest` runs all of it, at full size.

/** Set by the test environment. It applies to the block that is being defined, or else to the file. */
declare const runBlockIn: (share: 'matrix' | 'both') => void;

/** Leaves the block that is being defined to `npm run test:matrix`. */
export function leaveToMatrix(): void {
  runBlockIn('matrix');
}

/**
 * A size that is smaller in `npm test`. The matrix then runs the block that is being defined again, at the full size.
 * Outside any block, that is the whole file.
 */
export function sized<T>({ short, full }: { short: T; full: T }): T {
  runBlockIn('both');
  return process.env['TEST_SUITE'] === 'short' ? short : full;
}

/** How many programs to generate. The variable `PROGRAMS` overrides both sizes. */
export function programCount(sizes: { short: number; full: number }): number {
  const count = sized(sizes);
  return Number(process.env['PROGRAMS'] ?? count);
}
