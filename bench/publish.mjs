// node bench/publish.mjs RESULTS_FILE [--page FILE]
// Turns a results file of `run.mjs` into the tables and the chart of docs/benchmarks.md.
import { readFileSync } from 'node:fs';
import { parseArgs } from 'node:util';

import { PAGE, writePage } from './report/page.mjs';

try {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: { page: { type: 'string', default: PAGE } },
  });
  if (positionals.length !== 1) throw new Error('Name one results file of `npm run bench`.');
  await writePage(readRun(positionals[0]), values.page);
  console.log(`Updated ${values.page}.`);
} catch (error) {
  console.error(error.message);
  process.exitCode = 2;
}

/** @param {string} file @returns {import('./report/tables.mjs').Run} */
function readRun(file) {
  const run = JSON.parse(readFileSync(file, 'utf8'));
  if (!run?.effort || !run.results) throw new Error(`${file} is not a results file of \`npm run bench\`.`);
  return run;
}
