// What a measurement returns to `run.mjs`.

/**
 * @typedef {object} Result One table.
 * @property {string} [block] its place in docs/reference/benchmarks.md or the README. Without one, it is only printed
 * @property {string} title
 * @property {string[]} head
 * @property {(string | number | import('./rounds.mjs').Figure)[][]} rows
 * @property {[label: string, rate: import('./rounds.mjs').Figure][]} [bars] its part of the chart
 */

export {};
