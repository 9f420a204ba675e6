import { Cron } from '@nestjs/schedule';
import { CronJob } from 'cron';
import { Locked } from 'nestjs-distributed-lock';

import {
  advance,
  cluster,
  DAILY,
  fail,
  MINUTE,
  report,
  settled,
  TICK,
  useJobCluster,
} from './job-cluster.js';

useJobCluster();

const Daily = () => Cron(DAILY, { timeZone: 'UTC' });

it('ScheduledJobs accepts each name in RUN_FAILED, and tells the dashboard of it', async () => {
  class Jobs {
    @Daily()
    @Locked('plain')
    async plain() {
      await fail();
    }

    @Daily()
    @Locked('shared')
    async first() {
      await fail();
    }

    @Daily()
    @Locked('shared')
    async second() {
      await fail();
    }

    @Daily()
    @Locked((plannedAt: Date) => `day:${plannedAt.getTime()}`)
    async dated(_plannedAt: Date) {
      await fail();
    }
  }
  const { jobs, scheduler } = await cluster.boot([Jobs, report(DAILY, { work: fail })]);
  scheduler.addCronJob('any', new CronJob(DAILY, jobs.oncePerTick('dynamic', fail), null, true, 'UTC'));
  await advance(MINUTE);
  const names = cluster.logged('RUN_FAILED').map((line) => /"(.*)" planned/.exec(line)![1]!);
  expect(new Set(names).size).toBe(6);
  expect((await jobs.overview()).flatMap(({ aliases }) => aliases)).toEqual(expect.arrayContaining(names));
  for (const name of names) {
    expect((await jobs.history(name)).unresolvedTicks).toHaveLength(1);
    await expect(settled(jobs.repeat(name, TICK))).rejects.toThrow('no paper');
    await settled(jobs.markHandled(name, TICK));
  }
  await expect(jobs.history('day:1')).rejects.toThrow('No job is named');
});

it('ScheduledJobs accepts the name in RUN_FAILED on each day, if the key is cyclic', async () => {
  class Jobs {
    @Daily()
    @Locked((plannedAt: Date) => `weekday:${plannedAt.getUTCDay()}`)
    async run(_plannedAt: Date) {
      if (cluster.logged('RUN_FAILED').length === 0) await fail();
    }
  }
  await cluster.boot(Jobs);
  await advance(MINUTE);
  const name = /"(.*)" planned/.exec(cluster.logged('RUN_FAILED')[0]!)![1]!;
  for (let day = 2; day <= 8; day += 1) {
    const { jobs } = await cluster.restartAt(`03-0${day}T05:00`, Jobs);
    expect((await jobs.history(name)).unresolvedTicks).toContainEqual({ plannedAt: TICK, state: 'failed' });
  }
});

it('passes the planned time only to a parameter whose recorded type is Date', async () => {
  const got: Record<string, unknown> = {};
  class Jobs {
    async bare(plannedAt: Date) {
      got['bare'] = plannedAt;
    }
    async advised(plannedAt: Date) {
      got['advised'] = plannedAt;
    }
    async options(options?: object) {
      got['options'] = options;
    }

    @Daily()
    @Locked('annotated')
    async annotated(day: Date = new Date(0)) {
      got['annotated'] = day;
    }

    @Daily()
    @Locked('flag')
    async flag(now = false) {
      got['flag'] = now;
    }
  }
  // As a compiler without decorator metadata does.
  for (const name of ['bare', 'advised', 'options']) {
    const advice = name === 'advised' ? [Reflect.metadata('design:paramtypes', [Date])] : [];
    const decorators = [...advice, Daily(), Locked(name)] as MethodDecorator[];
    const descriptor = Object.getOwnPropertyDescriptor(Jobs.prototype, name);
    Object.defineProperty(
      Jobs.prototype,
      name,
      Reflect.decorate(decorators, Jobs.prototype, name, descriptor),
    );
  }
  await cluster.boot(Jobs);
  await advance(MINUTE);
  expect(got).toEqual({ bare: undefined, options: undefined, advised: TICK, annotated: TICK, flag: false });
});
