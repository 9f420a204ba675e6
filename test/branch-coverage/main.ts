// npm run test:coverage -- [--add] [short] [matrix] [full] [JEST_OPTION…]: runs these suites, and reports the branches that any of
// them took. `--add` keeps the records of earlier runs, and alone it only reports them.
import { spawnSync } from 'node:child_process';
import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';

import { REPOSITORY } from '../../scripts/clone.mjs';
import { libraryFiles, RECORDS } from './records.js';
import { report } from './report.js';

const SUITES = ['short', 'matrix', 'full'];

const args = process.argv.slice(2);
const isAdded = args.includes('--add');
const suites = SUITES.filter((suite) => args.includes(suite));
const jestOptions = args.filter((arg) => arg !== '--add' && !SUITES.includes(arg));
if (suites.length === 0 && (!isAdded || jestOptions.length > 0)) suites.push('short');

if (!isAdded) rmSync(RECORDS, { recursive: true, force: true });
mkdirSync(RECORDS, { recursive: true });
// This also fills the cache of instrumented files, so no test waits for it.
const files = libraryFiles();
for (const suite of suites) {
  const flags = suite === 'short' ? [] : [`--${suite}`];
  const { status } = spawnSync(
    process.execPath,
    [join(REPOSITORY, 'scripts/test.mjs'), ...flags, ...jestOptions],
    {
      stdio: 'inherit',
      env: { ...process.env, COVERAGE_RECORDS: RECORDS },
    },
  );
  if (status !== 0) process.exitCode = 1;
}
await report(files);
