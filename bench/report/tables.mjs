// Formats results as Markdown, for the terminal (`run.mjs`) and the documentation (`page.mjs`).

/** @typedef {import('../setup/results.mjs').Result} Result */
/**
 * @typedef {object} Report The content of a results file.
 * @property {string} machine
 * @property {import('../setup/rounds.mjs').Effort} effort
 * @property {boolean} isSmokeTest
 * @property {Result[][]} tables the runs of each table
 */

/** @param {Result} result @returns {string} */
export function tableOf({ head, rows }) {
  return [head, head.map(() => '---'), ...rows].map((row) => `| ${row.map(textOf).join(' | ')} |`).join('\n');
}

/**
 * Reads the labels and the rates back from a table of `requests.mjs`.
 * @param {string} markdown @returns {Map<string, import('../setup/rounds.mjs').Figure>}
 */
export function ratesIn(markdown) {
  const rows = markdown.matchAll(/^\| (.+?) +\| ([\d,.]+)(?: \(([\d,.]+)–([\d,.]+)\))? +\|/gm);
  return new Map(
    [...rows].map(([, label, ...texts]) => {
      const [figure, low, high] = texts.map((text) => Number((text ?? texts[0]).replaceAll(',', '')));
      return [label, { figure, low, high }];
    }),
  );
}

/**
 * Reads one cell back from a table, without its range.
 * @param {string} markdown @param {string} label @param {string} column @returns {string | undefined}
 */
export function figureIn(markdown, label, column) {
  return cellIn(markdown, label, column)?.split(' ')[0];
}

/**
 * Reads the range of one cell back from a table. A cell whose runs agree has only its figure.
 * @param {string} markdown @param {string} label @param {string} column @returns {string | undefined}
 */
export function rangeIn(markdown, label, column) {
  return cellIn(markdown, label, column)?.replace(/^.* \((.+)\)$/, '$1');
}

/** @param {string} markdown @param {string} label @param {string} column @returns {string | undefined} */
function cellIn(markdown, label, column) {
  const lines = markdown.match(/(?<=^\|).+/gm) ?? [];
  const [head, ...rows] = lines.map((line) => line.split('|').map((cell) => cell.trim()));
  return rows.find(([first]) => first === label)?.[head.indexOf(column)];
}

/** @param {import('../setup/results.mjs').Cell} cell @returns {string} */
function textOf(cell) {
  if (typeof cell === 'string') return cell;
  if (Array.isArray(cell)) return cell.map(textOf).join(' / ');
  if (typeof cell === 'number')
    return cell.toLocaleString('en', { maximumFractionDigits: cell < 100 ? 2 : 0 });
  const [figure, low, high] = [cell.figure, cell.low, cell.high].map((value) =>
    cell.figure < 10 ? value.toFixed(2) : textOf(Math.round(value)),
  );
  return low === high ? figure : `${figure} (${low}–${high})`;
}
