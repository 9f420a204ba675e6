// What a measurement returns to `run.mjs`, and how its figures are compared with limits.

/**
 * @typedef {object} Result One table.
 * @property {string} block its place in docs/benchmarks.md
 * @property {string} title
 * @property {string[]} head
 * @property {(string | number | import('./rounds.mjs').Figure)[][]} rows
 * @property {Aim[]} [aims]
 * @property {{ title: string, bars: [label: string, figure: import('./rounds.mjs').Figure][] }[]} [chart]
 */
/** @typedef {{ figure: number, unit: string, aim: string, met: boolean }} Aim It is printed, and does not fail a run. */

/** @param {number} least @param {number} figure @param {string} unit @returns {Aim} */
export function atLeast(least, figure, unit) {
  return { figure, unit, aim: `at least ${least}`, met: figure >= least };
}

/** @param {number} most @param {number} figure @param {string} unit @returns {Aim} */
export function atMost(most, figure, unit) {
  return { figure, unit, aim: `at most ${most}`, met: figure <= most };
}
