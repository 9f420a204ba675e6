// Formats results as Markdown, for the terminal (`run.mjs`) and the documentation (`page.mjs`).
import { OURS } from '../setup/libraries.mjs';
import { VERSIONS } from '../setup/peers.mjs';
import { bestFirst, HEADLINES } from '../setup/results.mjs';

/** @typedef {import('../setup/results.mjs').Result} Result */
/** @typedef {import('../setup/rounds.mjs').Figure} Figure */
/**
 * @typedef {object} Run The content of a results file.
 * @property {string} machine
 * @property {number} node the major version
 * @property {import('../setup/rounds.mjs').Effort} effort
 * @property {boolean} isSmokeTest
 * @property {(Result & { measurement: string })[]} results
 */

/** How far a quartile may be from its median. */
const TOLERANCE = 0.1;
const NOISY = '†';

/** One row per headline, one column per run. Empty if the runs have no headline. @param {Run[]} runs @returns {string} */
export function summaryOf(runs) {
  const columns = runs.map(({ results }) => Object.assign({}, ...results.map(({ headlines }) => headlines)));
  const rows = Object.entries(HEADLINES)
    .filter(([id]) => columns.some((column) => id in column))
    .map(([id, { label }]) => [label, ...columns.map((column) => column[id] ?? '')]);
  if (rows.length === 0) return '';
  const text = table(['Measure', ...runs.map(({ node }) => `Node.js ${node}`)], rows);
  const note = `${NOISY} A quartile is more than ${TOLERANCE * 100} % from the median, so another run may differ by as much.`;
  return text.includes(NOISY) ? `${text}\n\n${note}` : text;
}

/** @param {Result} result @returns {string} */
export function sectionOf({ title, unit, figures, best, head = ['', unit], rows }) {
  const label = (name) => (name === OURS ? `**${name}**` : `${name} ${VERSIONS[name] ?? ''}`.trim());
  rows ??= bestFirst(figures, best).map(([name, figure]) => [label(name), figure]);
  return `### ${title}\n\n${table(head, rows)}`;
}

/** @param {import('../setup/results.mjs').Aim} aim @returns {string} */
export function verdictOf({ figure, unit, aim, met, isCount }) {
  const missed = isCount ? 'MISSED COUNT' : 'missed';
  return `- ${met ? 'met' : missed}: ${unit}: ${textOf(figure)} (${aim})`;
}

/** @param {string | number | Figure} cell @returns {string} */
function textOf(cell) {
  if (typeof cell === 'string') return cell;
  if (typeof cell === 'number')
    return cell.toLocaleString('en', { maximumFractionDigits: cell < 100 ? 2 : 0 });
  const { figure, low, high } = cell;
  if (low === undefined) return textOf(figure);
  if (low === high) return figure.toFixed(2);
  const isNoisy = Math.max(figure - low, high - figure) > TOLERANCE * figure;
  return `${figure.toFixed(2)} (${low.toFixed(2)}–${high.toFixed(2)})${isNoisy ? NOISY : ''}`;
}

/** @param {string[]} head @param {Result['rows']} rows @returns {string} */
function table(head, rows) {
  return [head, head.map(() => '---'), ...rows].map((row) => `| ${row.map(textOf).join(' | ')} |`).join('\n');
}
