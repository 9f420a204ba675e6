import { Interval } from '@nestjs/schedule';
import { CronJob, CronTime } from 'cron';
import { LeaderElection, Leading, Locked } from 'nestjs-distributed-lock';

import {
  advance,
  cluster,
  DAILY,
  DAY,
  fail,
  HOUR,
  lastState,
  MINUTE,
  report,
  settled,
  short,
  sleep,
  TICK,
  until,
  useJobCluster,
  type JobReplica,
} from './job-cluster.js';

useJobCluster();
const lock = { catchUpMs: HOUR };

function dynamicJob({ jobs }: JobReplica, options: object = {}, work?: () => unknown) {
  const onTick = jobs.oncePerTick('report', (at) => (cluster.runs.push(short(at)), work?.()), lock);
  return CronJob.from({ cronTime: DAILY, timeZone: 'UTC', start: true, onTick, ...options });
}
async function bootDynamic(options?: object, work?: () => unknown) {
  const app = await cluster.boot();
  app.scheduler.addCronJob('report', dynamicJob(app, options, work));
  return app;
}
async function missTick(boot: () => Promise<unknown>) {
  await boot();
  await advance(2_000);
  await cluster.stop();
  await until('03-01T06:10');
}

it.each([
  { name: 'other' },
  { cronTime: '0 7 * * *', timeZone: 'Europe/Berlin' },
  { cronTime: '30 11 * * *', timeZone: undefined, utcOffset: 330 },
  { cronTime: '0 1 * * *', timeZone: undefined, utcOffset: -300 },
  { unrefTimeout: true },
  { threshold: 0 },
  { waitForCompletion: true },
  { context: { any: 'object' } },
  { onComplete: () => undefined },
])('a CronJob with %p runs once per tick, and is caught up', async (options) => {
  for (let i = 0; i < 2; i += 1) await bootDynamic(options);
  await advance(MINUTE);
  await cluster.stop();
  await until('03-02T06:10');
  const app = await bootDynamic(options);
  await advance(5_000);
  expect([cluster.runs, cluster.log, await lastState(app)]).toEqual([
    ['03-01T06:00', '03-02T06:00'],
    [],
    'done',
  ]);
});

it('errorHandler gets the error of a run', async () => {
  const errorHandler = jest.fn();
  const app = await bootDynamic({ errorHandler }, fail);
  await advance(MINUTE);
  expect([errorHandler.mock.calls, await lastState(app)]).toEqual([[[new Error('no paper')]], 'failed']);
});

it.each([DAILY, TICK])(
  'runOnInit runs the job of %p with the current time, and takes no tick',
  async (cronTime) => {
    await bootDynamic({ runOnInit: true, cronTime });
    await advance(MINUTE);
    expect(cluster.runs).toEqual(['03-01T05:59', '03-01T06:00']);
  },
);

it('waitForCompletion skips ticks, which are neither missed nor caught up', async () => {
  const job = report('* * * * *', {
    cron: { waitForCompletion: true },
    lock,
    work: () => sleep(3.5 * MINUTE),
  });
  const app = await cluster.boot(job);
  await until('03-01T06:03:10');
  await cluster.boot(job);
  await until('03-01T06:03:45');
  expect([cluster.runs, cluster.log, (await app.jobs.history('report')).unresolvedTicks]).toEqual([
    ['03-01T06:00'],
    [],
    [],
  ]);
});

describe('a job that starts after the boot is caught up', () => {
  it('with initialDelay', async () => {
    await missTick(() => cluster.boot(report(DAILY)));
    await cluster.boot(report(DAILY, { lock, cron: { initialDelay: MINUTE } }));
    await advance(MINUTE - 1);
    expect(cluster.runs).toEqual([]);
    await advance(5_000);
    expect(cluster.runs).toEqual(['03-01T06:00']);
  });

  it.each<[string, object, (job: CronJob) => void]>([
    ['with start()', { start: false }, (job) => job.start()],
    ['with setTime()', { cronTime: '0 9 * * *' }, (job) => job.setTime(new CronTime(DAILY, 'UTC'))],
  ])('%s', async (_, options, start) => {
    await missTick(bootDynamic);
    const { scheduler } = await bootDynamic(options);
    await advance(MINUTE);
    start(scheduler.getCronJob('report'));
    await advance(5_000);
    expect(cluster.runs).toEqual(['03-01T06:00']);
  });

  it('if it is registered late', async () => {
    await missTick(bootDynamic);
    const app = await cluster.boot();
    const job = dynamicJob(app);
    await advance(MINUTE);
    app.scheduler.addCronJob('report', job);
    await advance(5_000);
    expect(cluster.runs).toEqual(['03-01T06:00']);
  });
});

it('a weekly interval runs once in a week, on replicas that have booted two days apart', async () => {
  class Reports {
    @Interval(7 * DAY)
    @Locked('report')
    async write(plannedAt: Date) {
      cluster.runs.push(short(plannedAt));
    }
  }
  await cluster.boot(Reports);
  await advance(2 * DAY);
  await cluster.boot(Reports);
  await advance(7 * DAY + MINUTE);
  expect(cluster.runs).toEqual(['03-05T00:00']);
});

describe('script: true', () => {
  it('takes no tick, catches up nothing, and can repeat a tick', async () => {
    await missTick(() => cluster.boot(report('0 * * * *')));
    const script = await cluster.boot(report('0 * * * *', { lock, cron: { runOnInit: true } }), {
      script: true,
    });
    await advance(HOUR);
    expect([cluster.runs, cluster.log]).toEqual([[], []]);
    await settled(script.jobs.repeat('report', TICK));
    expect(cluster.runs).toEqual(['03-01T06:00']);
  });

  it.each([
    [{ script: true, campaign: true }, [], 0],
    [{ campaign: false }, ['shard'], 1],
  ])('differs from campaign: %j takes the roles %j and %i ticks', async (options, roles, ticks) => {
    class Prices {
      @Leading('prices')
      async read() {}
    }
    const shards = {
      provide: 'shards',
      inject: [LeaderElection],
      useFactory: (elections: LeaderElection) => elections.lead('shard', () => sleep(2_000)),
    };
    const app = await cluster.boot([Prices, shards, report(DAILY)], options);
    await advance(20_000);
    expect([app.get(LeaderElection).roles.map(({ role }) => role), cluster.runs.length]).toEqual([
      roles,
      ticks,
    ]);
  });
});
