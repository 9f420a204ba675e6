// Writes results into the documentation, for `publish.mjs` and `run.mjs --write`.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';

import { format, resolveConfig } from 'prettier';

import { chartOf } from './chart.mjs';
import { sectionOf, summaryOf } from './tables.mjs';

/** @typedef {import('./tables.mjs').Run} Run */

export const PAGE = join(import.meta.dirname, '../../docs/benchmarks.md');
const CHART = 'public/benchmarks.svg';

/**
 * The page has a block between `<!-- NAME -->` and `<!-- end of NAME -->` for the summary and for each measurement. A measurement's block
 * comes from the first run that has it, and stays as it is if none does. The summary has a column for each run with a chart.
 *
 * @param {Run[]} runs @param {string} page @returns {Promise<void>}
 */
export async function writePage(runs, page) {
  if (resolve(page) === PAGE && runs.some(({ isSmokeTest }) => isSmokeTest))
    throw new Error('The times of a smoke test mean nothing, and cannot be published. Run without --smoke.');
  let text = readFileSync(page, 'utf8');
  const replace = (name, ...paragraphs) => {
    const block = new RegExp(`(<!-- ${name} -->)[^]*(<!-- end of ${name} -->)`);
    if (!block.test(text)) console.warn(`${page} has no block "${name}", so those results are left out.`);
    text = text.replace(block, (_, begin, end) => [begin, ...paragraphs, end].join('\n\n'));
  };

  for (const run of runs.toReversed())
    for (const name of new Set(run.results.map(({ measurement }) => measurement))) {
      const results = run.results.filter(({ measurement }) => measurement === name);
      replace(name, ...results.map(sectionOf), run.machine);
    }

  const charted = runs.filter((run) => groupsOf(run).length > 0);
  if (charted.length > 0) {
    const sources = charted.map(
      ({ machine, effort }) => `- ${machine} ${effort.rounds} rounds of ${effort.roundMs} ms.`,
    );
    replace('summary', summaryOf(charted), writeChart(charted[0], dirname(page)), sources.join('\n'));
  }
  writeFileSync(page, await format(text, { ...(await resolveConfig(page)), parser: 'markdown' }));
}

/** @param {Run} run @param {string} folder of the page @returns {string} the image, as Markdown */
function writeChart(run, folder) {
  const groups = groupsOf(run);
  const title = 'Payments per second, × hand-made';
  mkdirSync(dirname(join(folder, CHART)), { recursive: true });
  writeFileSync(
    join(folder, CHART),
    chartOf(title, `Node.js ${run.node}. Whiskers show the quartiles.`, groups),
  );
  const descriptions = groups.map(({ title: group, bars }) => {
    const figures = bars.map(([label, { figure }]) => `${label.replace(/[*`]/g, '')} ${figure.toFixed(2)}`);
    return `${group}: ${figures.join('; ')}.`;
  });
  return `![${title}. ${descriptions.join(' ')}](${CHART})`;
}

/** @param {Run} run @returns {import('./chart.mjs').Groups} */
function groupsOf({ results }) {
  return results.flatMap(({ chart = [] }) => chart);
}
