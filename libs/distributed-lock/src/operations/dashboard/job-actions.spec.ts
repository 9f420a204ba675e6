import { Logger } from '@nestjs/common';

import { ManualClock } from '../../../test/lock-bench.js';
import { JobActions } from './job-actions.js';

const TIMES = ['01', '02', '03'].map((day) => `2026-03-${day}T06:00:00.000Z`);

it('repeats missed ticks after its response, up to one that another operator has left half done', async () => {
  const clock = new ManualClock();
  const ticks = TIMES.map((time) => ({ plannedAt: new Date(time), state: 'missed' })).reverse();
  const [begun, firstRun, logged] = [
    Promise.withResolvers<void>(),
    Promise.withResolvers<void>(),
    Promise.withResolvers<unknown>(),
  ];
  const repeatObserved = jest.fn((_name: string, _plannedAt: Date) => (begun.resolve(), firstRun.promise));
  const overviewOf = () => Promise.resolve({ name: 'report', runs: [], unresolvedTicks: ticks });
  const actions = new JobActions({ overviewOf, repeatObserved } as never, clock);
  jest.spyOn(Logger.prototype, 'error').mockImplementation(logged.resolve);

  const [, { revision }] = (await actions.missedTicks({ name: 'report' })) as [number, { revision: string }];
  const reply = actions.repeat({ name: 'report', revision, reason: 'Still needed' });
  await begun.promise;
  await clock.advance(5_000);
  expect(await reply).toEqual([
    202,
    { outcome: 'running', message: '3 ticks of "report" are being repeated.' },
  ]);

  ticks[1]!.state = 'failed';
  firstRun.resolve();
  expect(await logged.promise).toContain(`1 of 3 ticks of "report" are repeated. No tick after ${TIMES[1]}`);
  expect(repeatObserved.mock.calls.map(([, plannedAt]) => plannedAt.toISOString())).toEqual([TIMES[0]]);
});
