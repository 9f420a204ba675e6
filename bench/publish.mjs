// node bench/publish.mjs RESULTS_FILE [--root FOLDER]
// Turns a results file of `run.mjs --runs 3` into the tables and the chart of docs/reference/benchmarks.md and the README.
import { readFileSync } from 'node:fs';
import { parseArgs } from 'node:util';

import { ROOT, writePages } from './report/page.mjs';

try {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: { root: { type: 'string', default: ROOT } },
  });
  if (positionals.length !== 1) throw new Error('Name one results file of `npm run bench`.');
  await writePages(readReport(positionals[0]), values.root);
  console.log(`Updated the pages in ${values.root}.`);
} catch (error) {
  console.error(error.message);
  process.exitCode = 2;
}

/** @param {string} file @returns {import('./report/tables.mjs').Report} */
function readReport(file) {
  const report = JSON.parse(readFileSync(file, 'utf8'));
  if (!report?.effort || !report.tables)
    throw new Error(`${file} is not a results file of \`npm run bench\`.`);
  return report;
}
