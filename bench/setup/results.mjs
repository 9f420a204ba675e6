// What a measurement returns to `run.mjs`.

/** @typedef {string | number | number[] | import('./rounds.mjs').Figure} Cell A list is shown as `a / b`. */
/**
 * @typedef {object} Result One table.
 * @property {string} [block] its place in docs/reference/benchmarks.md. Without one, it is only printed
 * @property {string} title
 * @property {string[]} head
 * @property {Cell[][]} rows
 * @property {string} [method] what one run consists of, if flags can change that
 * @property {number[]} [rates] the speed of each contender, if the table is timed. See `disturbance.mjs`
 * @property {number} [foreignShare] the share of the machine's CPU time that others took during the run
 */

export {};
