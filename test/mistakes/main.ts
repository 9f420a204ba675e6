// npm run test:mistakes [-- WORD…]: plants each mistake whose name has one of the words, and expects its test to fail.
// CI plants a sample that its commit chooses.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';

import { ROTATED_MISTAKES } from '../../scripts/ci-plan.mjs';
import { fetchMissingServers } from '../../scripts/fetch-servers.mjs';
import { suiteOf } from '../../scripts/suites.cjs';
import { inRotation } from '../support/rotation.js';
import { PLANTED_MISTAKES, type PlantedMistake } from './mistakes.js';

const words = process.argv.slice(2);
const selected = inRotation(PLANTED_MISTAKES, ROTATED_MISTAKES).filter(
  ({ name }) => words.length === 0 || words.some((word) => name.includes(word)),
);
if (selected.length === 0)
  throw new Error(`No mistake has any of these words in its name: ${words.join(', ')}.`);

const SUITES = { short: 'npm test', matrix: 'the matrix' };
type Suite = keyof typeof SUITES;

/** Each run has its own process and servers, and keeps one core busy. */
const RUNS_AT_ONCE = 2;

fetchMissingServers(console.log);
console.log(`Planting ${selected.length} mistakes, each in a run of its own`);
const found: Record<Suite, PlantedMistake[]> = { short: [], matrix: [] };
const waiting = [...selected];
await Promise.all(Array.from({ length: RUNS_AT_ONCE }, plantWaitingMistakes));

console.log('Running the same tests without a mistake');
for (const suite of ['short', 'matrix'] as const) {
  if (found[suite].length === 0) continue;
  const control = await runTestsOf(suite, found[suite]);
  if (!control.success) throw new Error(`The tests fail without a mistake:\n${control.output}`);
}

const missed = selected.length - found.short.length - found.matrix.length;
console.log(
  `${found.short.length} found by npm test, ${found.matrix.length} only by the matrix, ${missed} missed`,
);
process.exitCode = missed > 0 ? 1 : 0;

async function plantWaitingMistakes() {
  for (let mistake = waiting.shift(); mistake; mistake = waiting.shift()) {
    const suite = await suiteThatFinds(mistake);
    if (suite) found[suite].push(mistake);
    console.log(`${suite ? `found by ${SUITES[suite]}` : 'MISSED'}: ${mistake.name}`);
  }
}

async function suiteThatFinds(mistake: PlantedMistake): Promise<Suite | undefined> {
  for (const suite of ['short', 'matrix'] as const) {
    if (![suite, 'both'].includes(suiteOf(mistake.spec))) continue;
    const { numFailedTests } = await runTestsOf(suite, [mistake], mistake);
    if (numFailedTests > 0) return suite;
  }
  return undefined;
}

async function runTestsOf(suite: Suite, mistakes: readonly PlantedMistake[], planted?: PlantedMistake) {
  const folder = mkdtempSync(join(tmpdir(), 'lock-mistakes-'));
  const outputFile = join(folder, 'result.json');
  const jest = [
    'node_modules/jest/bin/jest.js',
    '--config=test/mistakes/jest.config.cjs',
    '-i',
    '--forceExit',
    '--passWithNoTests',
  ];
  const tests = ['-t', mistakes.map(({ test }) => test).join('|'), ...mistakes.map(({ spec }) => spec)];
  try {
    const child = spawn(process.execPath, [...jest, '--json', `--outputFile=${outputFile}`, ...tests], {
      stdio: ['ignore', 'ignore', 'pipe'],
      env: {
        ...process.env,
        ROTATION: '', // the test that finds a mistake must not be left out
        TEST_SUITE: suite,
        TEST_ON: mistakes.map(({ on }) => on).join(),
        PLANTED_MISTAKE: JSON.stringify(planted),
      },
    });
    const [output] = await Promise.all([text(child.stderr), once(child, 'close')]);
    return { ...JSON.parse(readFileSync(outputFile, 'utf8')), output };
  } finally {
    rmSync(folder, { recursive: true });
  }
}
