// Plays many stories of scheduled jobs, for the specs and for `npm run simulate -- --jobs`.
import type { Releases } from './cluster.js';
import { loadRelease } from './load-release.js';
import { play } from './play.js';
import { tickStoryOf } from './story.js';
import { VirtualTime } from './time.js';

export interface ExploredTicks {
  /** The seeds of the stories that have violated each invariant. */
  readonly broken: Record<string, number[]>;
  completedCalls: number;
  /** The number of ticks that ran more than once. */
  resumedTicks: number;
  /** The number of ticks that a pause has skipped. */
  skippedTicks: number;
}

export async function exploreTicks(
  time: VirtualTime,
  releases: Releases,
  firstSeed: number,
  stories: number,
): Promise<ExploredTicks> {
  const explored: ExploredTicks = { broken: {}, completedCalls: 0, resumedTicks: 0, skippedTicks: 0 };
  for (let seed = firstSeed; seed < firstSeed + stories; seed += 1) {
    const { broken, completed, runs, skipped } = await play(time, releases, tickStoryOf(seed));
    for (const invariant of broken) (explored.broken[invariant] ??= []).push(seed);
    explored.skippedTicks += skipped.size;
    explored.completedCalls += completed.size;
    explored.resumedTicks += [...runs.values()].filter((count) => count > 1).length;
  }
  return explored;
}

/** Prints the timeline of the first story that violates an invariant. Returns true if there is none. */
export async function printTickStories(
  firstSeed: number,
  stories: number,
  print: (text: string) => void,
): Promise<boolean> {
  const time = new VirtualTime();
  const releases = [await loadRelease(time)] as const;
  const { broken, completedCalls, resumedTicks, skippedTicks } = await exploreTicks(
    time,
    releases,
    firstSeed,
    stories,
  );
  const [seed] = Object.values(broken).flat();
  if (seed !== undefined) {
    const story = tickStoryOf(seed);
    print([JSON.stringify(story), ...(await play(time, releases, story)).timeline].join('\n'));
  }
  print(
    `${stories} stories from seed ${firstSeed}, ${completedCalls} completed calls, ${resumedTicks} resumed and ${skippedTicks} skipped ticks.`,
  );
  for (const [invariant, seeds] of Object.entries(broken))
    print(`Violated: ${invariant}. Seeds: ${seeds.join(', ')}`);
  return seed === undefined;
}
