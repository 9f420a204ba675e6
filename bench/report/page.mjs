// Writes the results of a run into the documentation, for `publish.mjs` and `run.mjs --write`.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';

import { format, resolveConfig } from 'prettier';

import { chartOf } from './chart.mjs';
import { tableOf } from './tables.mjs';

export const PAGE = join(import.meta.dirname, '../../docs/benchmarks.md');
const CHART = 'public/benchmarks.svg';

/**
 * The page has a block between `<!-- NAME -->` and `<!-- end of NAME -->` for each table, and one for the machine. Blocks without a
 * result stay as they are.
 *
 * @param {import('./tables.mjs').Run} run @param {string} page @returns {Promise<void>}
 */
export async function writePage({ machine, effort, isSmokeTest, results }, page) {
  if (resolve(page) === PAGE && isSmokeTest)
    throw new Error('The times of a smoke test mean nothing, and cannot be published. Run without --smoke.');
  let text = readFileSync(page, 'utf8');
  const replace = (name, ...paragraphs) => {
    const block = new RegExp(`(<!-- ${name} -->)[^]*(<!-- end of ${name} -->)`);
    if (!block.test(text)) console.warn(`${page} has no block "${name}", so those results are left out.`);
    text = text.replace(block, (_, begin, end) => [begin, ...paragraphs, end].join('\n\n'));
  };
  for (const result of results)
    replace(
      result.block,
      tableOf(result),
      ...(result.chart ? [writeChart(result.chart, dirname(page))] : []),
    );
  replace('machine', `${machine} ${effort.rounds} rounds of ${effort.roundMs} ms.`);
  writeFileSync(page, await format(text, { ...(await resolveConfig(page)), parser: 'markdown' }));
}

/** @param {import('./chart.mjs').Groups} groups @param {string} folder of the page @returns {string} the image, as Markdown */
function writeChart(groups, folder) {
  mkdirSync(dirname(join(folder, CHART)), { recursive: true });
  writeFileSync(
    join(folder, CHART),
    chartOf('A payment behind HTTP', 'Medians. Whiskers show the quartiles.', groups),
  );
  return `![Bar chart of the table above. ${groups.map(({ title }) => `${title}.`).join(' ')}](${CHART})`;
}
