import type { LoadedWorld } from './load-world.js';
import type { Recording } from './world/index.js';
import type { Story } from './world/story.js';

/** A story that ended with a broken promise. */
export interface Finding {
  readonly story: Story;
  readonly promise: string;
}

/** What was seen so far. */
export interface Explored {
  stories: number;
  events: number;
  faults: number;
  /** Writes that the database accepted, and stale ones that it rejected. */
  readonly writes: { taken: number; rejected: number };
  /** How many distinct pairs of consecutive events have occurred. */
  readonly situations: number;
}

/** A point in a story at which something rare happened. */
interface Turn {
  readonly story: Story;
  readonly atMs: number;
  readonly times: number;
}

/** A situation that was seen more often is not worth another look. */
const RARE = 3;
const MOST_TURNS = 200;

/**
 * Lives through one story after the other, until something is found or `isOver` says so.
 *
 * Half of the stories are new. The others are old ones up to a point at which something rare happened, and go on differently from there.
 */
export function explore(
  world: LoadedWorld,
  firstSeed: number,
  isOver: (explored: Explored) => boolean,
): { readonly explored: Explored; readonly finding: Finding | undefined } {
  const seen = new Map<string, number>();
  const turns: Turn[] = [];
  const explored = {
    stories: 0,
    events: 0,
    faults: 0,
    writes: { taken: 0, rejected: 0 },
    get situations() {
      return seen.size;
    },
  };
  for (let seed = firstSeed; !isOver(explored); seed += 1) {
    const turn = seed % 2 === 0 ? undefined : turns.pop();
    const story = turn ? turned(turn, seed) : newStory(world, seed);
    const recording = world.live(story);
    explored.stories += 1;
    explored.events += recording.events;
    explored.faults += recording.faults.length;
    explored.writes.taken += recording.writes.taken;
    explored.writes.rejected += recording.writes.rejected;
    if (recording.broken) return { explored, finding: { story, promise: recording.broken.promise } };
    for (const [situation, atMs] of recording.situations) {
      const times = (seen.get(situation) ?? 0) + 1;
      seen.set(situation, times);
      if (times <= RARE) turns.push({ story, atMs, times });
    }
    // The rarest are at the end, and come next.
    turns.sort((one, other) => other.times - one.times);
    turns.splice(0, turns.length - MOST_TURNS);
  }
  return { explored, finding: undefined };
}

function newStory(world: LoadedWorld, seed: number): Story {
  if (seed % 10 === 4) return world.billingOf(seed);
  return seed % 5 === 0 ? world.deploymentOf(seed) : world.storyOf(seed);
}

function turned({ story, atMs }: Turn, seed: number): Story {
  return { ...story, turns: [...(story.turns ?? []).filter((turn) => turn.atMs < atMs), { atMs, seed }] };
}

/** How many shorter stories are tried. */
const MOST_TRIES = 600;

/** Small worlds, the smallest first. The end is a share of the ttl. */
const SMALL_WORLDS = [
  { machines: 2, users: 1, keys: 1, ttls: 1.5 },
  { machines: 2, users: 2, keys: 1, ttls: 2 },
  { machines: 3, users: 2, keys: 1, ttls: 3 },
];
const SEEDS_OF_SMALL_WORLDS = 150;

/** The same may also happen in a small world, by other dice. That story is much shorter than what is left of a long one. */
function inSmallWorld(world: LoadedWorld, { story, promise }: Finding): Story | undefined {
  for (const { ttls, ...size } of SMALL_WORLDS) {
    let simplest: Story | undefined;
    let fewest = Infinity;
    for (let seed = 1; seed <= SEEDS_OF_SMALL_WORLDS; seed += 1) {
      const small = { ...story, turns: undefined, ...size, seed, calmAtMs: Math.ceil(story.ttlMs * ttls) };
      const { broken, faults } = world.live(small);
      if (broken?.promise !== promise || faults.length >= fewest) continue;
      simplest = small;
      fewest = faults.length;
    }
    if (simplest) return simplest;
  }
  return undefined;
}

/** Finds a short story that breaks the same promise: with fewer machines, users and faults, and an earlier end. */
export function shrink(world: LoadedWorld, { story, promise }: Finding): Story {
  let shortest = inSmallWorld(world, { story, promise }) ?? story;
  let tries = 0;
  const accept = (change: Partial<Story>): Recording | undefined => {
    if (tries >= MOST_TRIES) return undefined;
    tries += 1;
    const shorter = { ...shortest, ...change };
    const recording = world.live(shorter);
    if (recording.broken?.promise !== promise) return undefined;
    shortest = shorter;
    return recording;
  };
  const first = accept({});
  if (!first) throw new Error('This story does not end in the same way twice.');
  accept({ only: first.faults });
  for (const [name, simplest] of SIMPLEST) {
    if (accept({ [name]: simplest })) continue;
    if (typeof simplest !== 'number') continue;
    while (Number(shortest[name]) > simplest + 1 && accept({ [name]: Number(shortest[name]) - 1 }));
  }
  for (let size = shortest.only?.length ?? 0; size >= 1; size = Math.floor(size / 2)) {
    for (let from = 0; from < (shortest.only?.length ?? 0);) {
      const left = (shortest.only ?? []).filter((_, i) => i < from || i >= from + size);
      if (!accept({ only: left })) from += size;
    }
  }
  const { broken, faults } = world.live(shortest);
  accept({ only: faults });
  if (broken)
    for (const share of [0.25, 0.5, 0.75, 1]) if (accept({ calmAtMs: Math.ceil(broken.atMs * share) })) break;
  return shortest;
}

const SIMPLEST = [
  ['machines', 1],
  ['users', 1],
  ['keys', 1],
  ['payments', 0],
  ['triesAtOnce', 0],
  ['tells', false],
  ['drift', 0],
] as const;
