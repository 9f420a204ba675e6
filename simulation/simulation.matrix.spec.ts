import { explore } from './explore.js';
import { bundleWorld, loadWorld, type LoadedWorld } from './load-world.js';
import { loadRedisWorld } from './redis/world.js';

describe('the simulated world', () => {
  let world: LoadedWorld;

  beforeAll(async () => {
    world = loadWorld(await bundleWorld());
  });

  it('keeps every promise in 200 000 events', () => {
    const { explored, finding } = explore(world, 1, ({ events }) => events > 200_000);
    expect(finding).toBeUndefined();
    expect(explored.writes.taken).toBeGreaterThan(100);
  });

  it('keeps every promise with the scripts of Redis as well', async () => {
    const { explored, finding } = explore(await loadRedisWorld(), 1, ({ events }) => events > 50_000);
    expect(finding).toBeUndefined();
    expect(explored.writes.taken).toBeGreaterThan(100);
  });

  it('keeps every promise in 30 stories with steps', () => {
    const stories = Array.from({ length: 30 }, (_, i) => world.billingOf(i + 1));
    expect(stories.flatMap((story) => world.live(story).broken ?? [])).toEqual([]);
    expect(new Set(stories.map(({ provider }) => provider)).size).toBe(3);
  });

  it.each(['stop', 'rerun', 'reject'])(
    'keeps every promise in payments and deploys with onCrash %s',
    (onCrash) => {
      const stories = Array.from({ length: 150 }, (_, i) => world.storyOf(i + 1))
        .filter((story) => story.onCrash === onCrash && story.payments > 0)
        .flatMap((story) => [story, world.deploymentOf(story.seed)]);
      expect(stories.flatMap((story) => world.live(story).broken ?? [])).toEqual([]);
      expect(new Set(stories.map(({ paysUnderLock }) => paysUnderLock)).size).toBe(2);
    },
  );

  it('lives through a story in the same way again, to the last event, also after twenty others', () => {
    const seeds = Array.from({ length: 4 }, (_, i) => i + 1);
    const first = seeds.map((seed) => world.live(world.storyOf(seed), { takesNotes: true }));
    for (let seed = 100; seed < 120; seed += 1) world.live(world.storyOf(seed));
    for (const [i, seed] of seeds.entries())
      expect(world.live(world.storyOf(seed), { takesNotes: true })).toEqual(first[i]);
    expect(new Set(first.map(({ trace }) => trace)).size).toBe(seeds.length);
  });

  it.each([
    ['a late request is granted, and its owner has no response yet', 1_000_001_320],
    ['a replica has taken over, and confirms an old lock to its owner', 1_000_001_482],
    ['a replica has taken over, and a request is sent twice', 2_000_004_985],
    ['a claim arrives again after its lock was extended', 4_000_003_470],
    ['a process was stopped when it was notified that it had lost the lock', 20_063_583],
  ])('sees no broken promise where %s', (_, seed) => {
    expect(world.live(world.storyOf(seed)).broken).toBeUndefined();
  });
});
