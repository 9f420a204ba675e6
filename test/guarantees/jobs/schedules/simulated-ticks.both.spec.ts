// To see the timeline of a seed that fails: npm run simulate -- --jobs 1 --seed SEED
import { exploreTicks } from '../../../../simulation/ticks/explore.js';
import { loadRelease, type LoadedRelease } from '../../../../simulation/ticks/load-release.js';
import { play } from '../../../../simulation/ticks/play.js';
import { tickStoryOf } from '../../../../simulation/ticks/story.js';
import { VirtualTime } from '../../../../simulation/ticks/time.js';
import { LAST_RELEASE, sourcesOf } from '../../../compatibility/releases.js';
import { inRotation } from '../../../support/rotation.js';
import { SEED } from '../../../support/seed.js';
import { leaveToMatrix, programCount } from '../../../support/suites.js';

const STORIES_PER_TEST = 25;
const time = new VirtualTime();
let present: LoadedRelease;

beforeAll(async () => {
  present = await loadRelease(time);
});

describe('after generated faults', () => {
  const stories = programCount({ short: 24, full: 1_000 });
  const offsets = Array.from(
    { length: Math.ceil(stories / STORIES_PER_TEST) },
    (_, i) => i * STORIES_PER_TEST,
  );

  it.each(inRotation(offsets, 2))(
    'each tick is done or listed, and no completed call runs again (from story %i)',
    async (offset) => {
      const count = Math.min(STORIES_PER_TEST, stories - offset);
      const { broken, resumedTicks } = await exploreTicks(time, [present], SEED + offset, count);
      expect(broken).toEqual({});
      expect(resumedTicks).toBeGreaterThan(0);
    },
  );
});

describe('the stories of jobs', () => {
  leaveToMatrix();

  let old: LoadedRelease | undefined;

  it.each([0, 25, 50, 75])('keep all invariants beside the last release (from story %i)', async (offset) => {
    old ??= await loadRelease(time, { root: sourcesOf(LAST_RELEASE) });
    const { broken, completedCalls } = await exploreTicks(
      time,
      [present, old],
      SEED + offset,
      STORIES_PER_TEST,
    );
    expect(broken).toEqual({});
    expect(completedCalls).toBeGreaterThan(STORIES_PER_TEST);
  });

  it.each([
    [9_000, 2],
    [16_000, 1],
  ])('with ttlMs %i and a block of 8 seconds, run a job at most %i times', async (ttlMs, mostRuns) => {
    const counts: number[] = [];
    for (let ms = 5_500; ms < 17_000; ms += 500) {
      const { runs } = await play(time, [present], {
        ...tickStoryOf(1),
        schedule: 'daily',
        replicas: 2,
        loop: 'checks lease',
        callMs: 6_100,
        failsAt: null,
        skewMs: 0,
        retryMs: null,
        hasPauses: false,
        lock: { ttlMs },
        faults: [{ kind: 'pause', at: { ms }, forMs: 8_000, hitsRunner: true }],
      });
      counts.push(...runs.values());
    }
    expect(Math.max(...counts)).toBe(mostRuns);
  });

  it('have the same timeline when they are played again', async () => {
    const { timeline } = await play(time, [await loadRelease(time)], tickStoryOf(1));
    await play(time, [present], tickStoryOf(2));
    expect((await play(time, [present], tickStoryOf(1))).timeline).toEqual(timeline);
  });

  it.each([
    {
      invariant: 'a tick that began is done or listed',
      file: 'jobs/scheduling/tick-run.ts',
      instead: 'await this.#markBegun(leases);',
      write: '',
    },
    {
      invariant: 'no tick is running without a holder',
      file: 'jobs/scheduling/ticks.ts',
      instead: 'else if (markers.mayStartLate) unfinished.unshift(tick);',
      write: 'else if (markers.mayStartLate);',
    },
    {
      invariant: 'no completed call runs again',
      file: 'idempotency/attempts/scheduled-calls.ts',
      instead: ' retentionMs: Math.max(options.retentionMs, leastMs),',
      write: '',
    },
    {
      invariant: 'no tick starts in a pause',
      file: 'jobs/scheduling/tick-run.ts',
      instead: "if (!pauses || origin === 'repeat') return false;",
      write: 'return false;',
    },
    {
      invariant: 'no tick of a pause runs after it',
      file: 'jobs/scheduling/job-pauses.ts',
      instead: ' || this.#covers(pause, plannedAt)',
      write: '',
    },
    {
      invariant: 'a skipped tick can be repeated',
      file: 'jobs/scheduling/confirmation.ts',
      instead: " || state === 'paused'",
      write: '',
    },
  ])('detect a change that breaks the rule that $invariant', async ({ invariant, ...change }) => {
    const changed = await loadRelease(time, { changes: [change] });
    let isDetected = false;
    for (let seed = 1; seed <= 300 && !isDetected; seed += 1)
      isDetected = (await play(time, [changed], tickStoryOf(seed))).broken.has(invariant);
    expect(isDetected).toBe(true);
  });
});
