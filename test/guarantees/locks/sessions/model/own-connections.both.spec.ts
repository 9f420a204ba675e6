// Runs our own SQL connections and the real `pg.Pool` on a model of a server, in virtual time. `PROGRAMS` and `SEED`
// choose the schedules of faults. A failure prints its shortest schedule.
import * as fc from 'fast-check';

import { SEED, seededRandom } from '../../../../support/seed.js';
import { programCount } from '../../../../support/suites.js';
import { ours, plain, play } from './play.js';
import { brokenRules, failed } from './rules.js';
import { type Schedule, schedules, USUAL } from './schedules.js';

beforeEach(() => void jest.useFakeTimers({ doNotFake: ['nextTick', 'queueMicrotask'] }));
afterEach(() => {
  jest.useRealTimers();
  jest.restoreAllMocks();
});

async function playBoth(schedule: Schedule) {
  // The jitter of retries must not depend on the schedules that were played before.
  const random = jest.spyOn(Math, 'random').mockImplementation(seededRandom('jitter'));
  const runs = { schedule, ours: await play(schedule, ours), plain: await play(schedule, plain) };
  random.mockRestore();
  return runs;
}

describe('Under generated faults, our connections', () => {
  const numRuns = programCount({ short: 25, full: 600 });

  it('break no rule', async () => {
    const holds = fc.asyncProperty(fc.noBias(schedules), async (schedule) => {
      expect(brokenRules(await playBoth(schedule))).toEqual([]);
    });
    await fc.assert(holds, { seed: SEED, numRuns });
  });
});

describe('After a pool has lost its connections', () => {
  const RESET = { kind: 'reset', count: 99, afterMs: 0 } as const;
  const run = (more: Partial<Schedule>) => play({ ...USUAL, ...more }, ours);

  it.each([2, 4])('one lost login fails no call with poolSize %i', async (poolSize) => {
    const faults = [RESET, { kind: 'lost logins', count: 1, afterMs: 0 }] as const;
    expect(failed(await run({ poolSize, faults }))).toEqual([]);
  });

  it('a call does not rely on a lost login whose own call has timed out', async () => {
    const faults = [RESET, { kind: 'lost logins', count: 1, afterMs: 0 }] as const;
    const { calls } = await run({ callEveryMs: 1_100, timeoutMs: 1_000, faults });
    expect(calls.slice(0, 4).map(({ outcome }) => outcome === 'ok')).toEqual([true, false, true, true]);
  });

  it.each([600, 3_000])('a login of %i ms causes no second one', async (delayMs) => {
    const faults = [RESET, { kind: 'slow logins', forMs: 5_000, delayMs, afterMs: 0 }] as const;
    const slow = await run({ callEveryMs: 4_000, timeoutMs: 5_000, faults });
    expect([failed(slow), slow.logins]).toEqual([[], 2]);
  });

  it('a call that waits for a silent login ends at its timeout, and names the login', async () => {
    const faults = [RESET, { kind: 'silent logins', forMs: 1_000, afterMs: 0 }] as const;
    const [first] = failed(await run({ poolSize: 1, faults }));
    expect(first).toMatchObject({ tookMs: USUAL.timeoutMs, outcome: expect.stringContaining('login') });
  });
});
