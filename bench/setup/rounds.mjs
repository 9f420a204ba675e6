// Runs benchmark rounds and computes their statistics. The compared implementations ("contenders") take turns, so a
// slow phase of the machine affects all of them.

/**
 * @typedef {object} Effort
 * @property {number} rounds
 * @property {number} roundMs
 * @property {number} slices per round. The speed of a shared machine changes within a second, so contenders should alternate faster
 * @property {number} warmUpMs of one contender
 * @property {number} sideBySideShare multiplies the times of `side-by-side.mjs`
 * @property {number} warmUpTicks they fill a job's history, and outlast the boot's search for missed ticks
 * @property {number} ticks
 * @property {number} memoryRequests
 * @property {number} bulkRows
 */
/** @typedef {{ figure: number, low: number, high: number }} Figure A median with its quartiles. */
/** @typedef {{ sent: number, nodeMs: number }} Cost The number of calls, and Node's CPU time for each. */
/** @typedef {{ sent: number, isWarm: boolean }} WarmUp */

const WARM_UP_TURNS = 6;
/** A contender counts as warm if its cost per call falls by less than this fraction. */
const TOLERANCE = 0.03;

/**
 * Warms up the contenders together. That takes `warmUpMs` for each of them.
 * @template {{ name: string }} Contender
 * @param {Contender[]} contenders
 * @param {Effort} effort
 * @param {(contender: Contender, forMs: number) => Promise<Cost>} run
 * @returns {Promise<Record<string, WarmUp>>}
 */
export async function warmUp(contenders, { warmUpMs }, run) {
  const turnMs = (warmUpMs * contenders.length) / WARM_UP_TURNS;
  const turns = Object.fromEntries(contenders.map(({ name }) => [name, []]));
  for (let turn = 0; turn < WARM_UP_TURNS; turn += 1)
    await Promise.all(contenders.map(async (one) => turns[one.name].push(await run(one, turnMs))));
  const outcomeOf = (own) => ({ sent: sum(own.map(({ sent }) => sent)), isWarm: hasStoppedFalling(own) });
  return Object.fromEntries(Object.entries(turns).map(([name, own]) => [name, outcomeOf(own)]));
}

/**
 * True if the mean cost in the last third of the warm-up turns is no longer clearly below that in the third before it.
 * @param {Cost[]} turns
 * @returns {boolean}
 */
function hasStoppedFalling(turns) {
  const costs = turns.map(({ nodeMs }) => nodeMs);
  const third = Math.floor(costs.length / 3);
  return mean(costs.slice(-third)) > (1 - TOLERANCE) * mean(costs.slice(-2 * third, -third));
}

/** @param {WarmUp} warmUp @returns {string} */
export function warmUpText({ sent, isWarm }) {
  return sent.toLocaleString('en') + (isWarm ? '' : ', still falling');
}

/**
 * Calls `run` for each contender in each slice of a round. The order reverses after each slice, so that a trend favours none. A sample
 * is the mean of the round's slices, so it includes rare costs such as a full garbage collection.
 *
 * @template {{ name: string }} Contender @template {Record<string, number>} Sample
 * @param {Contender[]} contenders @param {Effort} effort @param {(contender: Contender, forMs: number) => Promise<Sample>} run
 * @returns {Promise<Record<string, Sample[]>>} one sample for each round, by name
 */
export async function interleave(contenders, { rounds, roundMs, slices }, run) {
  const samples = Object.fromEntries(contenders.map(({ name }) => [name, []]));
  for (let slice = 0; slice < rounds * slices; slice += 1) {
    for (const contender of slice % 2 === 0 ? contenders : contenders.toReversed())
      samples[contender.name].push(await run(contender, roundMs / slices));
  }
  const byRound = (list) => Array.from({ length: rounds }, () => mean(list.splice(0, slices)));
  return Object.fromEntries(Object.entries(samples).map(([name, list]) => [name, byRound(list)]));
}

/** @param {number[]} list @returns {number} */
function sum(list) {
  return list.reduce((total, one) => total + one, 0);
}

/**
 * The mean of a list of numbers. For a list of objects, the mean of each field.
 * @template {number | Record<string, number>} Sample
 * @param {Sample[]} list
 * @returns {Sample}
 */
export function mean(list) {
  if (typeof list[0] === 'number') return sum(list) / list.length;
  return Object.fromEntries(
    Object.keys(list[0]).map((field) => [field, mean(list.map((one) => one[field]))]),
  );
}

/** @param {number[]} samples @returns {Figure} */
export function figureOf(samples) {
  return { figure: median(samples), low: quantile(samples, 0.25), high: quantile(samples, 0.75) };
}

/** @param {number[]} list @returns {number} */
export function median(list) {
  return quantile(list, 0.5);
}

/** Interpolates between the two nearest values. @param {number[]} list @param {number} share @returns {number} */
function quantile(list, share) {
  const sorted = list.toSorted((a, b) => a - b);
  const position = (sorted.length - 1) * share;
  const [below, above] = [sorted[Math.floor(position)], sorted[Math.ceil(position)]];
  return below + (above - below) * (position % 1);
}
