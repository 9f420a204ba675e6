// Formats results as Markdown, for the terminal (`run.mjs`) and the documentation (`page.mjs`).

/** @typedef {import('../setup/results.mjs').Result} Result */
/**
 * @typedef {object} Run The content of a results file.
 * @property {string} machine
 * @property {import('../setup/rounds.mjs').Effort} effort
 * @property {boolean} isSmokeTest
 * @property {number} tookMs
 * @property {Result[]} results
 */

/** @param {Result} result @returns {string} */
export function tableOf({ head, rows }) {
  return [head, head.map(() => '---'), ...rows].map((row) => `| ${row.map(textOf).join(' | ')} |`).join('\n');
}

/** @param {Result['rows'][number][number]} cell @returns {string} */
function textOf(cell) {
  if (typeof cell === 'string') return cell;
  if (typeof cell === 'number')
    return cell.toLocaleString('en', { maximumFractionDigits: cell < 100 ? 2 : 0 });
  const [figure, low, high] = [cell.figure, cell.low, cell.high].map((value) =>
    cell.figure < 10 ? value.toFixed(2) : textOf(Math.round(value)),
  );
  return low === high ? figure : `${figure} (${low}–${high})`;
}
