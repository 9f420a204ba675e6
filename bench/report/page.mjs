// Writes results into the documentation, for `publish.mjs` and `run.mjs --write`.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';

import { format, resolveConfig } from 'prettier';

import { TABLES } from '../requests/comparisons.mjs';
import { chartOf } from './chart.mjs';
import { costTableOf } from './cost-table.mjs';
import { requireUndisturbed } from './disturbance.mjs';
import { medianOfRuns } from './runs.mjs';
import { ratesIn, tableOf } from './tables.mjs';

export const ROOT = join(import.meta.dirname, '../..');
const PAGE = 'docs/reference/benchmarks.md';
const CHART = 'docs/public/benchmarks.svg';
const BLOCK = /(<!-- ([\w-]+) -->)([^]*?)(<!-- end of \2 -->)/g;

/**
 * The pages have a block between `<!-- NAME -->` and `<!-- end of NAME -->` for each table. A block states how it was
 * measured, so those without a result can stay as they are. The chart and the README then copy their figures from the page.
 *
 * @param {import('./tables.mjs').Report} report @param {string} root the repository, or a folder with copies of the pages
 * @returns {Promise<void>}
 */
export async function writePages({ machine, isSmokeTest, tables }, root) {
  if (resolve(root) === ROOT && isSmokeTest)
    throw new Error('The times of a smoke test mean nothing, and cannot be published. Run without --smoke.');
  const published = tables
    .filter(([{ block }]) => block)
    .map((runs) => medianOfRuns(requireUndisturbed(runs)));
  if (published.length === 0) throw new Error('The pages show none of these measurements.');
  const textOf = (result) =>
    `${tableOf(result)}\n\n${machine} Medians of three runs${result.method ? `, each with ${result.method}` : ''}.`;
  const page = await replaceBlocks(root, PAGE, new Map(published.map((one) => [one.block, textOf(one)])));

  const blocks = new Map([...page.matchAll(BLOCK)].map(([, , name, text]) => [name, text]));
  const groups = TABLES.filter(({ block }) => block !== 'noise').map(({ block, title }) => ({
    title,
    bars: [...ratesIn(blocks.get(block))],
  }));
  mkdirSync(join(root, CHART, '..'), { recursive: true });
  writeFileSync(
    join(root, CHART),
    chartOf('Requests per second', 'Whiskers show the ranges in the tables.', groups),
  );
  await replaceBlocks(root, 'README.md', new Map([['cost', costTableOf(blocks)]]));
}

/** @param {string} root @param {string} page @param {Map<string, string>} blocks @returns {Promise<string>} the new text */
async function replaceBlocks(root, page, blocks) {
  const replaced = readFileSync(join(root, page), 'utf8').replace(BLOCK, (block, begin, name, _text, end) =>
    blocks.has(name) ? [begin, blocks.get(name), end].join('\n\n') : block,
  );
  const text = await format(replaced, { ...(await resolveConfig(join(ROOT, page))), parser: 'markdown' });
  writeFileSync(join(root, page), text);
  return text;
}
