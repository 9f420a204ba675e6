// Derives the README's table from the tables of the benchmark page. It has only ratios, because rates depend on the machine.
import { PINGS_MS, ROWS } from '../book/cases.mjs';
import { labelOf, LOADS } from '../busy/cases.mjs';
import { TABLES } from '../requests/comparisons.mjs';
import { figureIn, rangeIn, tableOf } from './tables.mjs';

/** @typedef {(string | undefined)[]} Row A cell is undefined if the page lacks its figure. */

/** @param {Map<string, string>} blocks the page's tables, by name @returns {string} */
export function costTableOf(blocks) {
  const rows = [
    ...bookRowsOf(blocks.get('book')),
    ...TABLES.flatMap(({ block, comparisons }) => requestRowsOf(comparisons, blocks.get(block))),
    ...busyRowsOf(blocks.get('busy')),
  ];
  return tableOf({
    head: ['This library ÷ baseline', 'Latency', 'CPU', 'Requests/s'],
    rows: rows.filter((row) => !row.includes(undefined)),
  });
}

/** @param {string} [table] @returns {Row[]} */
function bookRowsOf(table = '') {
  const ratioOf = (label) => figureIn(table, label, 'Ratio');
  return [
    ['`book()` on different loans', ...[ROWS.latency(0), ROWS.cpu, ROWS.rate].map(ratioOf)],
    ...PINGS_MS.map((ms) => [`The same, servers ${ms} ms away`, ratioOf(ROWS.latency(ms)), '', '']),
  ];
}

/** @param {import('../requests/comparisons.mjs').Comparison[]} comparisons @param {string} [table] @returns {Row[]} */
function requestRowsOf(comparisons, table = '') {
  return comparisons.flatMap(({ labels, readme = [], showsRange }) => {
    const read = showsRange ? rangeIn : figureIn;
    return readme.map(([title, name]) => [
      title,
      '',
      read(table, labels[name], 'CPU ratio'),
      read(table, labels[name], 'Ratio'),
    ]);
  });
}

/** @param {string} [table] @returns {Row[]} */
function busyRowsOf(table = '') {
  const [load] = LOADS;
  const ratioOf = (column) => {
    const [own, baseline] = ['library', 'semaphore'].map((name) =>
      figureIn(table, labelOf(name, load), column)?.replaceAll(',', ''),
    );
    return own && baseline && (Number(own) / Number(baseline)).toFixed(2);
  };
  return [
    [
      `\`book()\`, ${load.clients} clients on one loan, median`,
      ratioOf('Median, ms'),
      '',
      ratioOf('Payments/s'),
    ],
    ['The same, at p99', ratioOf('p99, ms'), '', ''],
  ];
}
