// Combines the runs of one table into the table that the documentation shows.

/** @typedef {import('../setup/results.mjs').Result} Result */
/** @typedef {import('../setup/results.mjs').Cell} Cell */

export const PUBLISHED_RUNS = 3;

/**
 * Takes the median of each cell on its own, because the median run of one contender can be the best run of another.
 * A figure keeps the other two runs as its range.
 *
 * @param {Result[]} runs @returns {Result}
 */
export function medianOfRuns(runs) {
  const [first] = runs;
  if (!first || runs.length !== PUBLISHED_RUNS)
    throw new Error(
      `Only the median of ${PUBLISHED_RUNS} runs is published. Run the benchmark with --write or --runs 3.`,
    );
  return {
    ...first,
    rows: transpose(runs.map(({ rows }) => rows)).map((row) => transpose(row).map(medianCell)),
  };
}

/** @param {Cell[]} cells one of each run @returns {Cell} */
function medianCell(cells) {
  if (cells.every((cell) => Array.isArray(cell)))
    return transpose(cells).map((numbers) => Number(medianCell(numbers)));
  const [low, middle, high] = /** @type {[Cell, Cell, Cell]} */ (
    cells.toSorted((a, b) => valueOf(a) - valueOf(b))
  );
  return typeof middle === 'object'
    ? { figure: valueOf(middle), low: valueOf(low), high: valueOf(high) }
    : middle;
}

/** A text counts as the number that it begins with. A label has none, and is the same in each run. @param {Cell} cell @returns {number} */
function valueOf(cell) {
  if (typeof cell === 'object' && 'figure' in cell) return cell.figure;
  return parseFloat(String(cell).replaceAll(',', '')) || 0;
}

/** @template T @param {T[][]} lists of one length @returns {T[][]} */
function transpose(lists) {
  return (lists[0] ?? []).map((_, index) => lists.map((list) => /** @type {T} */ (list[index])));
}
