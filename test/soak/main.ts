import { parseArgs } from 'node:util';

import { adviceFor, locate } from '../support/servers/binaries.mjs';
import { lineOf, table, type Tally } from './tally.js';
import { WorldRun } from './world-run.js';
import { WORLDS } from './worlds.js';
import { seededRandom } from '../support/seed.js';

const USAGE = `npm run soak -- [--minutes N] [--seed S] [--worlds ${WORLDS[0]?.name},…] [--unsafe]`;
const MINUTE_MS = 60_000;
/** The first ones explain the others. */
const STORIES = 5;

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '2' },
    seed: { type: 'string', default: String(Math.floor(Math.random() * 1_000_000)) },
    worlds: { type: 'string', default: WORLDS.map(({ name }) => name).join(',') },
    unsafe: { type: 'boolean', default: false },
  },
});
const [minutes, seed] = [Number(values.minutes), Number(values.seed)];
Math.random = seededRandom('soak', seed);
const names = values.worlds.split(',');
const worlds = WORLDS.filter(({ name }) => names.includes(name));
if (!(minutes > 0) || !Number.isSafeInteger(seed) || worlds.length !== names.length) {
  console.error(`${USAGE}\nWorlds: ${WORLDS.map(({ name }) => name).join(', ')}`);
  process.exit(2);
}
const missing = new Set(worlds.flatMap(({ servers }) => servers).filter((kind) => locate(kind) === null));
if (missing.size > 0) {
  console.error([...missing].map((kind) => adviceFor(kind)).join('\n'));
  process.exit(2);
}

process.once('disconnect', () => process.exit(1)); // a test that started us has ended
for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(130));

console.log(`${minutes} minutes with seed ${seed}. In turns: ${names.join(', ')}`);
const startedMs = performance.now();
const tallies: Tally[] = [];
const everyMinute = setInterval(() => {
  for (const tally of tallies.slice(-1)) console.log(lineOf(tally, performance.now() - startedMs));
}, MINUTE_MS);
for (const [turn, world] of worlds.entries()) {
  const run = await WorldRun.start(world, { seed, unsafe: values.unsafe });
  tallies.push(run.tally);
  // Each has the same share of the time, and one round at least.
  await run.live(startedMs + (minutes * MINUTE_MS * (turn + 1)) / worlds.length);
  await run.stop();
  console.log(lineOf(run.tally, performance.now() - startedMs));
  if (run.tally.broken.length > 0) break;
}
clearInterval(everyMinute);

console.log(`\n${table(tallies)}\n`);
const broken = tallies.flatMap((tally) => tally.broken.map((what) => `${tally.world}: ${what}`));
if (broken.length === 0) {
  console.log('The money adds up.');
  process.exit(0);
}
console.log(`${broken.slice(0, STORIES).join('\n\n')}\n`);
console.log(`THE MONEY DOES NOT ADD UP: ${broken.length} faults. The same plan again: --seed ${seed}`);
process.exit(1);
