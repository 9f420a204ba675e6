// A timer that is more than a period late fires only for the latest tick. The ticks that it has skipped must not vanish.
import { advance, cluster, fail, MINUTE, report, settled, until, useJobCluster, utc } from './job-cluster.js';

useJobCluster();

const EACH_MINUTE = '* * * * *';
const SKIPPED = utc('03-01T06:01');

/** The clock moves on by a minute while no timer runs, as in a frozen process. Call it just before a tick. */
function stall() {
  jest.setSystemTime(Date.now() + MINUTE);
}

it.each([1, 2])(
  'a tick that the timers of all %i replicas skip is logged once, and stays listed',
  async (count) => {
    const { jobs } = await cluster.boot(report(EACH_MINUTE));
    if (count === 2) await cluster.boot(report(EACH_MINUTE));
    await until('03-01T06:00:59');
    stall();
    await advance(15 * MINUTE);
    expect(cluster.logged('RUN_MISSED')).toEqual([expect.stringContaining(SKIPPED.toISOString())]);
    expect((await jobs.history('report')).unresolvedTicks).toEqual([{ plannedAt: SKIPPED, state: 'missed' }]);
    await settled(jobs.repeat('report', SKIPPED));
    expect(cluster.runs.filter((run) => run === '03-01T06:01')).toHaveLength(1);
  },
);

it('the first tick after a boot is logged if the timer skips it', async () => {
  await cluster.boot(report(EACH_MINUTE));
  await until('03-01T05:59:59');
  stall();
  await advance(2 * MINUTE);
  expect(cluster.logged('RUN_MISSED')).toEqual([expect.stringContaining('T06:00:00')]);
});

it('a skipped tick is logged if the store is unavailable after the stall', async () => {
  await cluster.boot(report(EACH_MINUTE));
  await until('03-01T06:00:59');
  stall();
  const outage = jest.spyOn(cluster.store, 'look').mockImplementation(fail);
  await advance(20_000);
  outage.mockRestore();
  await advance(2 * MINUTE);
  expect(cluster.logged('RUN_MISSED')).toEqual([expect.stringContaining(SKIPPED.toISOString())]);
});

it('a skipped tick that another replica has run is not reported', async () => {
  await cluster.boot(report(EACH_MINUTE));
  await until('03-01T05:59:59');
  stall();
  for (const marker of ['due', 'done', 'succeeded']) await cluster.mark('report (report)', marker);
  await advance(2 * MINUTE);
  expect(cluster.log).toEqual([]);
});

it('a job that the application stops and starts again logs only the ticks of a later stall', async () => {
  const timer = (await cluster.boot(report(EACH_MINUTE))).scheduler.getCronJob('report');
  await until('03-01T06:00:30');
  void timer.stop();
  await advance(3 * MINUTE);
  timer.start();
  await until('03-01T06:20:59');
  expect(cluster.log).toEqual([]);
  stall();
  await advance(2 * MINUTE);
  expect(cluster.logged('RUN_MISSED')).toEqual([expect.stringContaining('T06:21:00')]);
});
