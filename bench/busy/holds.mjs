// Computes a lock's rate and the gap between its holders from the times at which their methods ran.

/** @typedef {{ fromMs: number, untilMs: number }} Hold */

/** Unlike `performance.now()`, this clock is the same in all processes of a machine. @returns {number} */
export function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/**
 * Counts whole cycles, from the first holder's start to the first start at or after `endMs`. Later holders have fewer
 * rivals, because the clients have stopped sending.
 * @param {Hold[]} holds of all replicas @param {number} endMs @returns {{ rate: number, gapMs: number }} the gap is a mean
 */
export function summarizeHolds(holds, endMs) {
  const [first, ...later] = holds.toSorted((a, b) => a.fromMs - b.fromMs);
  if (!first || later.length === 0) throw new Error('The busy key had fewer than two holders.');
  let [last, cycles, idleMs] = [first, 0, 0];
  for (const hold of later) {
    idleMs += hold.fromMs - last.untilMs;
    cycles += 1;
    last = hold;
    if (hold.fromMs >= endMs) break;
  }
  return { rate: (cycles * 1_000) / (last.fromMs - first.fromMs), gapMs: idleMs / cycles };
}
