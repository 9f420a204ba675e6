// test/guarantees/operations/ticks-on-command-line.matrix.spec.ts settles such ticks in real stores.
import { warningsIn } from '../../../test/spied-warnings.js';
import { LockConfigInvalidError, needsConfirmation } from '../../core/index.js';
import { markMissedTicksHandled, repeatMissedTicks, selectMissedTicks } from './missed-ticks.js';
import type { ScheduledJobs } from './scheduled-jobs.js';

const TIMES = ['01', '02', '03'].map((day) => `2026-03-${day}T06:00:00.000Z`);

/** A job with three missed ticks. A change of the second one is rejected with `rejection`. */
async function shown(rejection?: Error) {
  const ticks = TIMES.map((time) => ({ plannedAt: new Date(time), state: 'missed' })).reverse();
  const markHandled = (_name: string, plannedAt: Date) =>
    rejection && plannedAt.toISOString() === TIMES[1] ? Promise.reject(rejection) : Promise.resolve();
  const jobs = {
    overviewOf: () => Promise.resolve({ name: 'report', runs: [], unresolvedTicks: ticks }),
    markHandled,
    repeatObserved: (name: string, plannedAt: Date, { onAccepted }: { onAccepted: () => void }) =>
      markHandled(name, plannedAt).then(onAccepted),
  } as unknown as ScheduledJobs;
  const { revision } = await selectMissedTicks(jobs, 'report');
  return { ticks, args: [jobs, 'report', { revision, reason: 'Checked' }] as const };
}

beforeEach(() => jest.spyOn(process, 'emitWarning').mockReturnValue().mockClear());

describe('the missed ticks of a job', () => {
  it.each([
    ['marked as handled', markMissedTicksHandled],
    ['repeated', repeatMissedTicks],
  ])('are not reported as %s if they are no longer those that were shown', async (_, settle) => {
    const { ticks, args } = await shown();
    ticks.pop();
    expect(await settle(...args)).toMatchObject({ outcome: 'moved-on' });
  });

  it('are marked as handled, except for one that another operator has settled', async () => {
    const { args } = await shown(new LockConfigInvalidError('The tick is not open.'));
    expect(await markMissedTicksHandled(...args)).toMatchObject({
      outcome: 'partial',
      handled: [TIMES[0], TIMES[2]],
    });
  });

  it('are repeated and logged, except for one that needs a confirmation', async () => {
    const { args } = await shown(needsConfirmation(new LockConfigInvalidError('The tick may have run.')));
    expect(await repeatMissedTicks(...args)).toMatchObject({
      outcome: 'partial',
      message: expect.stringContaining('need a confirmation one by one'),
      repeated: [TIMES[0], TIMES[2]],
    });
    expect(warningsIn(jest.spyOn(process, 'emitWarning'), 'RUN_REPEAT_REQUESTED')).toHaveLength(2);
  });
});
