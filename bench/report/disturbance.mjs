// Decides which runs of a table may be published. The rule treats all contenders alike, and never compares two of them.
import { PUBLISHED_RUNS } from './runs.mjs';

/** @typedef {import('../setup/results.mjs').Result} Result */

const MOST_FOREIGN_SHARE = 0.1;
const MOST_SPEED_FACTOR = 1.25;

/**
 * Three runs that had the machine to themselves, at about the same speed.
 * @param {Result[]} runs @returns {Result[] | undefined}
 */
export function undisturbedRuns(runs) {
  const quiet = runs
    .filter(({ foreignShare }) => (foreignShare ?? 0) <= MOST_FOREIGN_SHARE)
    .sort((a, b) => speedOf(a) - speedOf(b));
  return quiet
    .map((_, index) => quiet.slice(index, index + PUBLISHED_RUNS))
    .find((group) => group.length === PUBLISHED_RUNS && speedFactorOf(group) <= MOST_SPEED_FACTOR);
}

/** As {@link undisturbedRuns}, but throws if there are none. @param {Result[]} runs @returns {Result[]} */
export function requireUndisturbed(runs) {
  const found = undisturbedRuns(runs);
  if (found) return found;
  const shares = runs.map(({ foreignShare }) => Math.round(100 * (foreignShare ?? 0))).join(', ');
  throw new Error(
    `"${runs[0]?.title}" was not published, because it lacks ${PUBLISHED_RUNS} undisturbed runs. ` +
      `Other programs took ${shares} % of the CPU time (limit: ${100 * MOST_FOREIGN_SHARE}). ` +
      `The speeds differ by a factor of ${speedFactorOf(runs).toFixed(2)} (limit: ${MOST_SPEED_FACTOR}). ` +
      'Run it with --write on an idle machine.',
  );
}

/** @param {Result[]} runs @returns {number} */
function speedFactorOf(runs) {
  const speeds = runs.map(speedOf);
  return Math.max(...speeds) / Math.min(...speeds);
}

/** In a geometric mean, a slow contender weighs as much as a fast one. @param {Result} run @returns {number} */
function speedOf({ rates = [] }) {
  return rates.reduce((product, rate) => product * rate ** (1 / rates.length), 1);
}
