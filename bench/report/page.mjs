// Writes the results of a run into the documentation, for `publish.mjs` and `run.mjs --write`.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';

import { format, resolveConfig } from 'prettier';

import { chartOf } from './chart.mjs';
import { tableOf } from './tables.mjs';

export const ROOT = join(import.meta.dirname, '../..');
const PAGES = ['docs/reference/benchmarks.md', 'README.md'];
const CHART = 'public/benchmarks.svg';

/**
 * The pages have a block between `<!-- NAME -->` and `<!-- end of NAME -->` for each table, the chart and the machine.
 * Blocks without a result stay as they are.
 *
 * @param {import('./tables.mjs').Run} run @param {string} root the repository, or a folder with copies of the pages
 * @returns {Promise<void>}
 */
export async function writePages({ machine, effort, isSmokeTest, tookMs, results }, root) {
  if (resolve(root) === ROOT && isSmokeTest)
    throw new Error('The times of a smoke test mean nothing, and cannot be published. Run without --smoke.');
  const published = results.filter(({ block }) => block);
  if (published.length === 0) throw new Error('The pages show none of these measurements.');
  const blocks = new Map(published.map((result) => [result.block, tableOf(result)]));
  const minutes = (tookMs / 60_000).toFixed(1);
  blocks.set(
    'machine',
    `${machine} ${effort.rounds} rounds of ${effort.roundMs} ms. The run took ${minutes} minutes.`,
  );
  const charted = results.filter(({ bars }) => bars);
  if (charted.length > 0) blocks.set('chart', writeChart(charted, join(root, 'docs')));
  for (const page of PAGES) {
    const text = readFileSync(join(root, page), 'utf8').replace(
      /(<!-- ([\w-]+) -->)[^]*?(<!-- end of \2 -->)/g,
      (block, begin, name, end) => (blocks.has(name) ? [begin, blocks.get(name), end].join('\n\n') : block),
    );
    const options = { ...(await resolveConfig(join(ROOT, page))), parser: 'markdown' };
    writeFileSync(join(root, page), await format(text, options));
  }
}

/** @param {import('./chart.mjs').Groups} groups @param {string} folder of the page @returns {string} the image, as Markdown */
function writeChart(groups, folder) {
  mkdirSync(join(folder, 'public'), { recursive: true });
  writeFileSync(
    join(folder, CHART),
    chartOf('Requests per second', 'Medians. Whiskers show the quartiles.', groups),
  );
  return `![Bar chart of the requests per second in the tables below.](../${CHART})`;
}
