// npm run bench -- [measurement …] [--rounds N] [--round-ms MS] [--smoke] [--json FILE] [--write FILE]
//                  [--database …] [--latency …] [--in-flight …] [--contender …]
// Runs measurements, prints their tables and writes a results file. Exits with 1 only for a wrong result or a missed count.
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { parseArgs } from 'node:util';

import { format } from 'prettier';

import { DIMENSIONS, selectPayments } from './payment/cells.mjs';
import { writePage } from './report/page.mjs';
import { sectionOf, summaryOf, verdictOf } from './report/tables.mjs';
import { PEERS } from './setup/libraries.mjs';
import { describeMachine } from './setup/machine.mjs';
import { installPeers } from './setup/peers.mjs';
import { aimsOf } from './setup/results.mjs';

/** Together they fill the summary, in 6 to 8 minutes. */
const DEFAULT = ['payment', 'no-locks', 'bare-locks', 'hand-off-commands'];
const BY_NAME = [
  'hot-key',
  'many-keys',
  'redis-locks',
  'held-locks',
  'hand-off',
  'takeover',
  'replays',
  'metrics',
  'memory-store',
  'guarded-writes',
];
/** Node compiles what runs often. A slow machine needs `warmUpMs` until rates no longer rise. */
const EFFORT = { rounds: 11, roundMs: 1_000, warmUpMs: 2_500 };
const SMOKE_TEST = { rounds: 2, roundMs: 50, warmUpMs: 50 };

const { options, measurements, effort, payments } = readArguments();
if (options.quick) console.warn('--quick is ignored. Name a measurement, or use --rounds or --smoke.');
const node = parseInt(process.versions.node);
const file = options.json ?? join(import.meta.dirname, `../.cache/bench/results-node${node}.json`);
mkdirSync(dirname(file), { recursive: true });
installPeers();

/** @type {import('./report/tables.mjs').Run} */
const run = { machine: describeMachine(), node, effort, isSmokeTest: options.smoke === true, results: [] };
for (const measurement of measurements) {
  const { measure } = await import(`./${measurement}.mjs`);
  const results = await measure({ ...effort, peers: PEERS, payments });
  run.results.push(...results.map((result) => ({ measurement, ...result })));
  writeFileSync(file, JSON.stringify(run, null, 2)); // after each measurement, so that an interrupted run keeps its results
  await print(...results.map(sectionOf));
}
if (options.write) await writePage([run], options.write);

const aims = run.results.flatMap(aimsOf);
await print('### Summary', run.machine, summaryOf([run]), aims.map(verdictOf).join('\n'));
if (run.isSmokeTest) console.log('This was a smoke test: its times mean nothing.');
console.log(`Took ${Math.round(process.uptime())} s. The results are in ${file}.`);
process.exitCode = aims.some(({ isCount, met }) => isCount && !met) ? 1 : 0;

/** @param {string[]} paragraphs @returns {Promise<void>} */
async function print(...paragraphs) {
  console.log(await format(paragraphs.join('\n\n'), { parser: 'markdown' }));
}

/** Exits with 2 for a bad argument. */
function readArguments() {
  const texts = ['json', 'write', 'rounds', 'round-ms', ...Object.keys(DIMENSIONS)];
  const known = [...DEFAULT, ...BY_NAME];
  try {
    const { values, positionals } = parseArgs({
      allowPositionals: true,
      options: Object.fromEntries([
        ...texts.map((name) => [name, { type: 'string' }]),
        ...['smoke', 'quick'].map((name) => [name, { type: 'boolean' }]),
      ]),
    });
    const unknown = positionals.find((name) => !known.includes(name));
    if (unknown) throw new Error(`There is no measurement "${unknown}"; there are: ${known.join(', ')}.`);
    const { rounds, roundMs, warmUpMs } = values.smoke ? SMOKE_TEST : EFFORT;
    return {
      options: values,
      measurements: positionals.length > 0 ? positionals : DEFAULT,
      effort: {
        rounds: positiveInteger('rounds', values.rounds ?? rounds),
        roundMs: positiveInteger('round-ms', values['round-ms'] ?? roundMs),
        warmUpMs,
      },
      payments: selectPayments(values),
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
