// npm run bench -- [measurement …] [--rounds N] [--round-ms MS] [--warm-up-ms MS] [--smoke] [--json FILE] [--write]
// Runs measurements, prints their tables and writes a results file. Exits with 1 only for a wrong result.
// --warm-up-ms limits the warm-up, and --smoke only checks that the benchmark runs. publish.mjs copies the file of
// --json into the docs.
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { parseArgs } from 'node:util';

import { format } from 'prettier';

import { ROOT, writePages } from './report/page.mjs';
import { tableOf } from './report/tables.mjs';
import { describeMachine } from './setup/machine.mjs';
import { installPeers } from './setup/peers.mjs';

/** The measurements whose results the documentation shows. They run by default. */
const PUBLISHED = ['requests', 'no-locks', 'ticks', 'bulk'];
const MEASUREMENTS = [...PUBLISHED, 'idempotent-route', 'payload', 'memory'];
/** @type {import('./setup/rounds.mjs').Effort} */
const EFFORT = {
  rounds: 5,
  roundMs: 1_500,
  slices: 4,
  warmUpMs: 11_000,
  routeWarmUp: 40_000,
  warmUpTicks: 22,
  ticks: 9,
  memoryRequests: 1_000_000,
  bulkRows: 20_000,
};
const SMOKE_TEST = {
  rounds: 2,
  roundMs: 100,
  slices: 2,
  warmUpMs: 15,
  routeWarmUp: 500,
  warmUpTicks: 1,
  ticks: 2,
  memoryRequests: 2_000,
  bulkRows: 40,
};

const { options, measurements, effort } = readArguments();
const node = parseInt(process.versions.node);
const file = options.json ?? join(import.meta.dirname, `../.cache/bench/results-node${node}.json`);
mkdirSync(dirname(file), { recursive: true });
installPeers();

/** @type {import('./report/tables.mjs').Run} */
const run = {
  machine: describeMachine(),
  effort,
  isSmokeTest: options.smoke === true,
  tookMs: 0,
  results: [],
};
for (const measurement of measurements) {
  const { measure } = await import(`./${measurement}.mjs`);
  const results = await measure(effort);
  run.results.push(...results);
  run.tookMs = performance.now();
  writeFileSync(file, JSON.stringify(run, null, 2)); // after each measurement, so that an interrupted run keeps its results
  await print(...results.flatMap((result) => [`### ${result.title}`, tableOf(result)]));
}
if (options.write) await writePages(run, ROOT);

console.log(run.machine);
if (run.isSmokeTest) console.log('This was a smoke test: its times mean nothing.');
console.log(`Took ${Math.round(process.uptime())} s. The results are in ${file}.`);

/** @param {string[]} paragraphs @returns {Promise<void>} */
async function print(...paragraphs) {
  console.log(await format(paragraphs.join('\n\n'), { parser: 'markdown' }));
}

/** Parses the command line. Exits with code 2 if an argument is invalid. */
function readArguments() {
  const texts = ['json', 'rounds', 'round-ms', 'warm-up-ms'];
  try {
    const { values, positionals } = parseArgs({
      allowPositionals: true,
      options: Object.fromEntries([
        ...texts.map((name) => [name, { type: 'string' }]),
        ...['smoke', 'write'].map((name) => [name, { type: 'boolean' }]),
      ]),
    });
    const unknown = positionals.find((name) => !MEASUREMENTS.includes(name));
    if (unknown)
      throw new Error(`There is no measurement "${unknown}"; there are: ${MEASUREMENTS.join(', ')}.`);
    if (values.smoke && values.write)
      throw new Error('The times of a smoke test cannot be published. Omit --smoke or --write.');
    const measurements = positionals.length > 0 ? positionals : PUBLISHED;
    if (values.write && !measurements.some((name) => PUBLISHED.includes(name)))
      throw new Error(`--write needs one of these measurements: ${PUBLISHED.join(', ')}.`);
    const { rounds, roundMs, warmUpMs, ...fixed } = values.smoke ? SMOKE_TEST : EFFORT;
    return {
      options: values,
      measurements,
      effort: {
        rounds: positiveInteger('rounds', values.rounds ?? rounds),
        roundMs: positiveInteger('round-ms', values['round-ms'] ?? roundMs),
        warmUpMs: positiveInteger('warm-up-ms', values['warm-up-ms'] ?? warmUpMs),
        ...fixed,
      },
    };
  } catch (error) {
    console.error(error.message);
    process.exit(2);
  }
}

/** @param {string} option @param {string | number} value @returns {number} */
function positiveInteger(option, value) {
  if (!/^[1-9]\d*$/.test(String(value)))
    throw new Error(`--${option} cannot be "${value}". Use a positive integer.`);
  return Number(value);
}
