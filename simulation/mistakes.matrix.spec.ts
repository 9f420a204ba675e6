import { inRotation } from '../test/support/rotation.js';
import { bundleWorld, loadWorld, type LoadedWorld } from './load-world.js';
import { MISTAKES, type Mistake } from './mistakes.js';
import { loadRedisWorld } from './redis/world.js';

/** The rarest mistake shows in one of a hundred stories. */
const MOST_STORIES = 600;
/** Each mistake needs its own bundle of the library, so CI plants a sample. */
const PLANTED = inRotation(MISTAKES, 12);

/** The first story that breaks a promise. */
function firstBroken(world: LoadedWorld, { among, firstSeed = 1 }: Mistake) {
  for (let seed = firstSeed; seed < firstSeed + MOST_STORIES; seed += 1) {
    const story = { ...world.storyOf(seed), ...among };
    const { broken } = world.live(story);
    if (broken) return { story, broken };
  }
  return undefined;
}

/** Worlds that differ in what the lock server keeps its locks in. */
const WORLDS = {
  memory: async (changes: readonly Mistake[] = []) => loadWorld(await bundleWorld(changes)),
  redis: loadRedisWorld,
};

describe('the simulation detects a change that breaks the rule that', () => {
  let honest: Readonly<Record<keyof typeof WORLDS, LoadedWorld>>;

  beforeAll(async () => {
    honest = { memory: await WORLDS.memory(), redis: await WORLDS.redis() };
  });

  it.each(PLANTED.map((mistake) => [mistake.rule, mistake] as const))('%s', async (_, mistake) => {
    const store = mistake.file.startsWith('stores/redis/') ? 'redis' : 'memory';
    const found = firstBroken(await WORLDS[store]([mistake]), mistake);
    expect(found).toBeDefined();
    expect(honest[store].live(found!.story).broken).toBeUndefined();
  });
});
