import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { parseArgs } from 'node:util';

import { explore, shrink, type Explored } from './explore.js';
import { bundleWorld, loadWorld } from './load-world.js';
import { linkToStory, printOfNotes, seal } from './page/browser/link.js';
import { buildPage, PAGE } from './page/build.js';
import { loadRedisWorld } from './redis/world.js';
import { printTickStories } from './ticks/explore.js';
import { timelineOf } from './timeline.js';
import type { Story } from './world/story.js';

const USAGE = `npm run simulate -- [--minutes N] [--events N] [--seed S] [--store memory|redis]
npm run simulate -- --story '{"seed":1,…}' [--store …]   shows a story that was found
npm run simulate -- --jobs N [--seed S]   plays N stories of scheduled jobs`;
const MINUTE_MS = 60_000;

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '1' },
    events: { type: 'string' },
    seed: { type: 'string', default: String(Math.floor(Math.random() * 1_000_000_000)) },
    jobs: { type: 'string' },
    story: { type: 'string' },
    store: { type: 'string', default: 'memory' },
  },
});
const [minutes, seed, events] = [values.minutes, values.seed, values.events ?? 'Infinity'].map(Number) as [
  number,
  number,
  number,
];
if (
  !(minutes > 0) ||
  !Number.isSafeInteger(seed) ||
  !(events > 0) ||
  !/^[1-9]\d*$/.test(values.jobs ?? '1') ||
  !/^(memory|redis)$/.test(values.store)
) {
  console.error(USAGE);
  process.exit(2);
}

if (values.jobs !== undefined)
  process.exit((await printTickStories(seed, Number(values.jobs), console.log)) ? 0 : 1);

const isRedis = values.store === 'redis';
const world = isRedis ? await loadRedisWorld() : loadWorld(await bundleWorld());
if (values.story !== undefined) {
  await printStory(JSON.parse(values.story) as Story);
  process.exit();
}

console.log(`Looking for a broken promise, from seed ${seed} on`);
const startedMs = performance.now();
let nextLineMs = MINUTE_MS;
const isOver = (explored: Explored): boolean => {
  const spentMs = performance.now() - startedMs;
  if (spentMs > nextLineMs) {
    nextLineMs += MINUTE_MS;
    console.log(lineOf(explored));
  }
  return explored.events >= events || (values.events === undefined && spentMs > minutes * MINUTE_MS);
};
const { explored, finding } = explore(world, seed, isOver);
console.log(lineOf(explored));
if (finding) {
  const shortest = shrink(world, finding);
  console.log('');
  await printStory(shortest);
  console.log(
    `To see it here again: npm run simulate -- --story '${JSON.stringify(shortest)}'${isRedis ? ' --store redis' : ''}`,
  );
  process.exitCode = 1;
}

/** Ends with a link to a page that has the current code, and shows the story. */
async function printStory(story: Story): Promise<void> {
  console.log(timelineOf(world, story));
  if (isRedis) return; // browsers have no Lua
  const version = await buildPage(PAGE);
  const print = printOfNotes(world.live(story, { takesNotes: true }).notes);
  const address = pathToFileURL(join(PAGE, 'index.html')).href;
  console.log(`\nTo look at it: ${address}#${linkToStory(story)}${seal(version, print)}`);
}

function lineOf({ stories, events: seen, faults, writes, situations }: Explored): string {
  return (
    `${stories} stories, ${seen} events, ${faults} faults, ${situations} situations. ` +
    `The database accepted ${writes.taken} writes, and rejected ${writes.rejected} stale ones.`
  );
}
