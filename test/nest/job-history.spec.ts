import { Logger, type Provider } from '@nestjs/common';
import { Cron, Interval, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { Test, type TestingModule } from '@nestjs/testing';
import { CronJob, CronTime } from 'cron';
import {
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  ScheduledJobs,
  type IdempotencyStore,
  type LockedOptions,
  type LockStore,
} from 'nestjs-distributed-lock';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { Registry } from 'prom-client';

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const DAILY = '0 6 * * *';
const CATCH_UP = { catchUpMs: 12 * HOUR };
const advance = (ms: number) => jest.advanceTimersByTimeAsync(ms);
const utc = (time: string) => new Date(`2026-${time}Z`);
const short = (date: Date) => date.toISOString().slice(5, 16);
const until = (time: string) => advance(utc(time).getTime() - Date.now());

let store: LockStore;
let records: IdempotencyStore;
let runs: string[];
let log: string[];
let failure: Error | undefined;
const apps = new Set<TestingModule>();
const missed = () => log.filter((line) => line.includes('RUN_MISSED'));

async function replica(...providers: Provider[]) {
  const registry = new Registry();
  const app = await Test.createTestingModule({
    imports: [
      ScheduleModule.forRoot(),
      DistributedLockModule.forRoot({
        store,
        idempotency: { store: records },
        namespace: 'shop',
      }),
      LockMetricsModule.forRoot({ registry }),
    ],
    providers,
  }).compile();
  apps.add(await app.init());
  return Object.assign(app, { registry, jobs: app.get(ScheduledJobs) });
}

async function stopAll() {
  const closed = Promise.all([...apps].map((app) => app.close().finally(() => apps.delete(app))));
  while (apps.size > 0) await advance(100);
  await closed;
}

/** Runs one replica from five seconds before `time` until five seconds after it. */
async function upAt(time: string, job: Provider) {
  await advance(utc(time).getTime() - 5_000 - Date.now());
  await replica(job);
  await advance(10_000);
  await stopAll();
}

async function bootAt(time: string, job: Provider, count = 1) {
  await until(time);
  const booted = [];
  for (let i = 0; i < count; i += 1) booted.push(await replica(job));
  await advance(5_000);
  return booted[0]!;
}

function report(options: LockedOptions<'throw' | 'skip'> = {}, time = DAILY, cron: object = {}) {
  class Reports {
    @Cron(time, { timeZone: 'UTC', ...cron })
    @Locked('report', options)
    async write(plannedAt: Date): Promise<void> {
      runs.push(short(plannedAt));
      if (failure) throw failure;
    }
  }
  return Reports;
}

function dynamicReport(time: string): Provider {
  return {
    provide: 'dynamic',
    inject: [ScheduledJobs, SchedulerRegistry],
    useFactory(jobs: ScheduledJobs, registry: SchedulerRegistry) {
      const onTick = jobs.oncePerTick('report', (at) => runs.push(short(at)), CATCH_UP);
      registry.addCronJob('other name', new CronJob(time, onTick, null, true, 'UTC'));
    },
  };
}

async function lastTick({ jobs }: { jobs: ScheduledJobs }) {
  const tick = (await jobs.list())[0]?.lastTick;
  return tick && `${short(tick.plannedAt)} ${tick.state}`;
}

function emptyStore() {
  store = Object.assign(memoryStore(), { close: () => Promise.resolve() });
}

/** Writes the `due` and `done` keys that release 0.6 leaves in the lock store after it has run the tick at `time`. */
async function ranOnEarlierRelease(time: string, schedule = DAILY) {
  for (const marker of ['due', 'done']) {
    const key = `shop:report (${schedule}) @ ${utc(time).toISOString()} ${marker}`;
    await store.tryAcquire({ key, ownerId: 'a'.repeat(32), ttlMs: 24 * HOUR }, 1_000);
  }
}

beforeEach(() => {
  jest.useFakeTimers({ now: utc('03-01T00:00'), doNotFake: ['nextTick', 'queueMicrotask'] });
  emptyStore();
  [records, runs, log, failure] = [memoryIdempotencyStore(), [], [], undefined];
  records.close = () => Promise.resolve();
  for (const level of ['warn', 'error'] as const)
    jest
      .spyOn(Logger.prototype, level)
      .mockImplementation((...[text]: unknown[]) => void log.push(String(text)));
});

afterEach(async () => {
  await stopAll();
  jest.useRealTimers();
  jest.restoreAllMocks();
});

describe('catch-up', () => {
  it('runs the tick once, with its planned time, when three replicas boot together', async () => {
    await upAt('03-01T06:00', report(CATCH_UP));
    const app = await bootAt('03-02T06:00:02', report(CATCH_UP), 3);
    await advance(2 * MINUTE);
    expect([runs, log, await lastTick(app)]).toEqual([
      ['03-01T06:00', '03-02T06:00'],
      [],
      '03-02T06:00 done',
    ]);
  });

  it('runs only the latest of several ticks, also after a further boot, and reports the others once', async () => {
    const job = report(CATCH_UP, '0 * * * *');
    await upAt('03-01T06:00', job);
    await bootAt('03-01T10:30', job, 3);
    await bootAt('03-01T10:40', job);
    expect(runs).toEqual(['03-01T06:00', '03-01T10:00']);
    expect(log).toEqual([expect.stringMatching(/RUN_MISSED.*T09:00.*2 more.*T07:00/)]);
  });

  it('only reports a tick if a newer one starts during the boot', async () => {
    const job = report(CATCH_UP, '0 * * * *');
    await upAt('03-01T06:00', job);
    await bootAt('03-01T07:59:59.500', job, 2);
    expect(runs).toEqual(['03-01T06:00', '03-01T08:00']);
    expect(log).toEqual([expect.stringMatching(/RUN_MISSED.*T07:00/)]);
  });

  it.each([
    ['a method', report(CATCH_UP, '0 * * * *'), 'report'],
    ['a dynamic job', dynamicReport('0 * * * *'), 'report (job)'],
  ])('of %s is missed if a newer tick starts while it waits for the lock', async (_, job, key) => {
    await upAt('03-01T06:00', job);
    await until('03-01T07:59:40');
    const busy = await (await replica()).get(LockService).acquire(key);
    const app = await bootAt('03-01T07:59:50', job, 2);
    await advance(10_000);
    await busy.release();
    await advance(10_000);
    await bootAt('03-01T08:01', job);
    expect(runs).toEqual(['03-01T06:00', '03-01T08:00']);
    expect(missed()).toEqual([expect.stringMatching(/T07:00/)]);
    await app.jobs.repeat('report', utc('03-01T07:00'));
    expect(runs).toHaveLength(3);
  });

  it('does not start after a replica with a faster clock has run the next tick', async () => {
    const job = report(CATCH_UP, '0 * * * *');
    await upAt('03-01T06:00', job);
    await until('03-01T07:59:40');
    await ranOnEarlierRelease('03-01T08:00', '0 * * * *');
    await bootAt('03-01T07:59:41', job);
    expect([runs, missed().length]).toEqual([['03-01T06:00'], 1]);
  });

  it('says so if one more tick was missed', async () => {
    await upAt('03-01T06:00', report({}, '0 * * * *'));
    await bootAt('03-01T08:30', report({}, '0 * * * *'));
    expect(log).toEqual([expect.stringContaining('1 more was missed, at 2026-03-01T07:00')]);
  });

  it('works for a job that is never up at its time', async () => {
    await upAt('03-01T06:00', report(CATCH_UP));
    for (let day = 10; day < 30; day += 7) {
      await bootAt(`03-${String(day - 2).padStart(2, '0')}T09:00`, report(CATCH_UP));
      await stopAll();
    }
    expect(runs).toEqual(['03-01T06:00', '03-08T06:00', '03-15T06:00', '03-22T06:00']);
  });

  it('only reports a tick that is older than catchUpMs', async () => {
    await upAt('03-01T06:00', report());
    await bootAt('03-02T07:01', report({ catchUpMs: HOUR }));
    expect([runs.length, missed().length]).toEqual([1, 1]);
  });

  it.each([
    ['a first deploy', () => Promise.resolve()],
    ['a changed expression', () => upAt('03-01T05:00', report({}, '0 5 * * *', { name: 'r' }))],
    [
      'a changed time zone',
      () => upAt('03-01T05:00', report({}, DAILY, { name: 'r', timeZone: 'Europe/Berlin' })),
    ],
    [
      'an emptied store',
      async () => {
        for (const day of ['01', '02']) await upAt(`03-${day}T06:00`, report({}, DAILY, { name: 'r' }));
        emptyStore();
      },
    ],
  ])('neither runs nor reports anything after %s', async (_, before) => {
    await before();
    runs = [];
    const app = await bootAt('03-02T07:00', report(CATCH_UP, DAILY, { name: 'r' }));
    expect([runs, log, await lastTick(app)]).toEqual([[], [], '03-02T06:00 unknown']);
  });

  it('runs nothing if the store is emptied between any two of its reads', async () => {
    for (let reads = 0; reads < 12; reads += 1) {
      jest.setSystemTime(utc('03-01T00:00'));
      emptyStore();
      for (const day of ['01', '02']) await upAt(`03-${day}T06:00`, report());
      const [full, empty] = [store, memoryStore()];
      let left = reads;
      store = Object.assign(memoryStore(), {
        look: (key: string) => (left-- > 0 ? full : empty).look!(key, 1_000),
      });
      runs = [];
      await bootAt('03-02T07:00', report(CATCH_UP));
      await stopAll();
      expect([reads, runs, missed()]).toEqual([reads, [], []]);
    }
  });

  it('runs a monthly job', async () => {
    const job = report(CATCH_UP, '0 6 1 * *');
    await upAt('03-01T06:00', job);
    await bootAt('04-01T17:00', job);
    await stopAll();
    expect(await lastTick(await bootAt('04-20T00:00', job))).toBe('04-01T06:00 done');
    expect([runs, log]).toEqual([['03-01T06:00', '04-01T06:00'], []]);
  });

  it.each([
    ['goes back, after the run', '10-25T00:30', ['10-25T01:10', '10-25T01:40', '10-25T05:00'], []],
    ['goes back, before the run', '10-24T00:30', ['10-25T01:10', '10-25T01:40'], ['10-25T00:30']],
    ['goes back, and nothing is up', '10-24T00:30', ['10-25T05:00'], ['10-25T00:30']],
    ['skips its time', '03-28T01:30', ['03-29T03:00', '03-29T04:00'], ['03-29T01:00']],
  ])('gives a daily job one run when the clock %s', async (_, first, boots, later) => {
    const job = report(CATCH_UP, '30 2 * * *', { timeZone: 'Europe/Berlin' });
    await upAt(first, job);
    for (const time of boots) {
      await bootAt(time, job);
      await advance(25 * MINUTE);
      await stopAll();
    }
    expect([runs, log]).toEqual([[first, ...later], []]);
  });

  it('works for a dynamic job', async () => {
    const dynamic = dynamicReport(DAILY);
    await upAt('03-01T06:00', dynamic);
    const { jobs } = await bootAt('03-02T07:00', dynamic, 2);
    expect(runs).toEqual(['03-01T06:00', '03-02T06:00']);
    expect(await jobs.list()).toMatchObject([{ name: 'report', lastTick: { state: 'done' } }]);
  });

  it('rejects more than 12 hours, and a job without a cron expression', async () => {
    expect(() => report({ catchUpMs: 12 * HOUR + 1 })).toThrow(/catchUpMs of Reports.write.*12 hours/);
    const { jobs } = await replica();
    expect(() => jobs.oncePerTick('a', () => 1, { catchUpMs: 13 * HOUR })).toThrow('12 hours');
    expect(() => jobs.oncePerTick('a', () => 1, { ...CATCH_UP, everyMs: HOUR })).toThrow(
      'only for a CronJob',
    );
    class Poller {
      @Interval(HOUR)
      @Locked('poll', CATCH_UP)
      async poll() {}
    }
    await expect(replica(Poller)).rejects.toThrow('works only with @Cron');
  });
});

describe('a missed tick', () => {
  it.each([
    [DAILY, '03-02'],
    ['0 6 1 * *', '04-01'],
  ])('of %s is reported once, and can be repeated days later', async (time, day) => {
    await upAt('03-01T06:00', report({}, time));
    const app = await bootAt(`${day}T20:00`, report({}, time), 2);
    expect(log).toEqual([expect.stringMatching(`RUN_MISSED.*${day}T06:00.*No replica was up`)]);
    expect(await lastTick(app)).toBe(`${day}T06:00 missed`);
    await stopAll();
    const { jobs } = await bootAt('04-05T05:00'.replace('04', day.slice(0, 2)), report({}, time));
    await jobs.repeat('report', utc(`${day}T06:00`));
    expect(runs).toEqual(['03-01T06:00', `${day}T06:00`]);
  });

  it.each([
    ['is reported after a minute', false, 1],
    ['is not reported if a replica with a slower clock runs it', true, 0],
  ])('that has only just passed %s', async (_, isRun, reports) => {
    await upAt('03-01T06:00', report());
    const app = await bootAt('03-02T06:00:01', report());
    await advance(45_000);
    expect([log, await lastTick(app)]).toEqual([[], '03-01T06:00 done']);
    if (isRun) await ranOnEarlierRelease('03-02T06:00');
    await advance(20_000);
    expect(missed()).toHaveLength(reports);
  });

  it('is unknown once its markers may have expired', async () => {
    const job = report(CATCH_UP, '0 6 1 * *');
    await upAt('03-01T06:00', job);
    const app = await bootAt('04-02T07:00', job);
    expect([runs.length, log, await lastTick(app)]).toEqual([1, [], '04-01T06:00 unknown']);
    await expect(app.jobs.repeat('report', utc('04-01T06:00'))).rejects.toThrow('not recorded');
    expect((await app.jobs.list())[0]?.unsuccessfulTicks).toHaveLength(1);
  });

  it('is never one that an earlier release ran', async () => {
    await upAt('03-01T06:00', report());
    await until('03-02T06:00');
    await ranOnEarlierRelease('03-02T06:00');
    const app = await bootAt('03-02T07:00', report(CATCH_UP));
    expect([runs.length, log, await lastTick(app)]).toEqual([1, [], '03-02T06:00 ended']);
    await expect(app.jobs.repeat('report', utc('03-02T06:00'))).rejects.toThrow('without a recorded result');
  });

  it('is also one whose waitMs ran out', async () => {
    const app = await bootAt('03-01T05:59:50', report({ waitMs: 1_000 }));
    const busy = await app.get(LockService).acquire('report');
    await advance(10_000);
    await busy.release();
    expect(await lastTick(app)).toBe('03-01T06:00 missed');
    await app.jobs.repeat('report', utc('03-01T06:00'));
    expect([runs, await lastTick(app)]).toEqual([['03-01T06:00'], '03-01T06:00 done']);
  });
});

describe('repeat()', () => {
  const TICK = utc('03-01T06:00');
  const failedOn = async (job: Provider, count = 1) => {
    failure = new Error('no paper');
    return bootAt('03-01T05:59:58', job, count);
  };

  it("rejects with the job's error until the tick succeeds, and then runs nothing", async () => {
    const app = await failedOn(report());
    const other = await replica(report());
    await expect(app.jobs.repeat('report', TICK)).rejects.toBe(failure);
    expect(await lastTick(other)).toBe('03-01T06:00 failed');
    failure = undefined;
    const both = Promise.allSettled([app, other].map(({ jobs }) => jobs.repeat('Reports.write', TICK)));
    await advance(2_000);
    expect((await both).map(({ status }) => status).sort()).toEqual(['fulfilled', 'rejected']);
    await expect(app.jobs.repeat('report', TICK)).rejects.toThrow('has succeeded');
    expect([runs.length, await lastTick(other)]).toEqual([3, '03-01T06:00 done']);
  });

  it.each([
    ['nothing', TICK, 'No job is named "nothing". The jobs are: "report"'],
    ['report', utc('03-01T05:59'), 'has no tick at'],
    ['report', utc('03-02T06:00'), 'is in the future'],
    ['report', utc('02-28T06:00'), 'is not recorded'],
    ['report', '2026-03-01', 'valid Date'],
  ])('rejects %s at %s', async (name, time, message) => {
    const { jobs } = await failedOn(report());
    await expect(jobs.repeat(name, time as Date)).rejects.toThrow(message);
    expect(runs).toHaveLength(1);
  });

  it('does not take a run that onBusy has dropped for a success', async () => {
    const app = await failedOn(report({ onBusy: 'skip' }, '* * * * *'));
    await app.get(LockService).acquire('report');
    const repeated = app.jobs.repeat('report', TICK).catch(String);
    await advance(100);
    expect(await repeated).toContain('dropped the repeat');
    expect(await lastTick(app)).toBe('03-01T06:00 failed');
    await advance(MINUTE);
    expect(await lastTick(app)).toBe('03-01T06:01 ended');
  });

  class Payouts {
    @Cron(DAILY, { timeZone: 'UTC', name: 'payouts' })
    @Locked('money')
    async payAll(plannedAt: Date) {
      runs.push(short(plannedAt));
      for (const id of ['a', 'b']) await this.pay(id);
    }

    @Idempotent('payout:<id>', { perTick: true, retentionMs: HOUR })
    async pay(id: string) {
      if (id === 'b' && failure) throw failure;
      runs.push(id);
    }
  }

  it('replays the completed perTick calls, and runs the others', async () => {
    const { jobs } = await failedOn(Payouts);
    failure = undefined;
    await advance(58 * MINUTE);
    await jobs.repeat('payouts', TICK);
    expect(runs).toEqual(['03-01T06:00', 'a', '03-01T06:00', 'b']);
  });

  it('replays a perTick call that is older than its retentionMs', async () => {
    const app = await failedOn(Payouts);
    failure = undefined;
    await advance(HOUR);
    await app.jobs.repeat('payouts', TICK);
    expect([runs, await lastTick(app)]).toEqual([
      ['03-01T06:00', 'a', '03-01T06:00', 'b'],
      '03-01T06:00 done',
    ]);
  });

  it('is not what fireOnTick() does, which gets the current time and rejects perTick', async () => {
    const app = await bootAt('03-01T05:00', Payouts);
    await app.get(SchedulerRegistry).getCronJob('payouts').fireOnTick();
    await advance(100);
    expect([runs, log]).toEqual([['03-01T05:00'], [expect.stringContaining('outside a scheduled run')]]);
    expect(log[0]).toContain('A direct call of a job is no scheduled run');
  });

  it('goes through a retry above @Locked, as catch-up does, even if that swallows the error', async () => {
    const TwoAttempts: MethodDecorator = (_target, _name, descriptor: PropertyDescriptor) => {
      const original = descriptor.value;
      descriptor.value = function (...args: unknown[]) {
        const call = () => original.apply(this, args);
        return call()
          .catch(call)
          .catch(() => undefined);
      };
    };
    class Retried {
      @Cron(DAILY, { timeZone: 'UTC' })
      @TwoAttempts
      @Locked('report', CATCH_UP)
      async write(plannedAt: Date) {
        if (runs.push(short(plannedAt)) % 6 !== 1) throw new Error('no paper');
      }
    }
    await upAt('03-01T06:00', Retried);
    const app = await bootAt('03-02T07:00', Retried, 2);
    expect([runs.length, await lastTick(app)]).toEqual([3, '03-02T06:00 failed']);
    await expect(app.jobs.repeat('report', utc('03-02T06:00'))).rejects.toThrow('no paper');
    await app.jobs.repeat('report', utc('03-02T06:00'));
    expect([runs.length, await lastTick(app)]).toEqual([7, '03-02T06:00 done']);
  });
});

describe('a job without history', () => {
  it.each(['*/15 * * * * *', '* * * * *', '0 * * * *', DAILY])('at %s needs few lookups', async (time) => {
    const [lookups, reads] = [jest.spyOn(CronTime.prototype, 'getNextDateFrom'), jest.spyOn(store, 'look')];
    const expectFew = (mostLookups: number, mostReads: number) => {
      expect(lookups.mock.calls.length).toBeLessThanOrEqual(mostLookups);
      expect(reads.mock.calls.length).toBeLessThanOrEqual(mostReads);
      for (const spy of [lookups, reads]) spy.mockClear();
    };
    const { jobs } = await bootAt('03-01T07:00:01', report(CATCH_UP, time));
    expectFew(6, 220); // The search for waiting ticks reads one marker for each of up to 90 periods.
    await jobs.list();
    expectFew(4, 30);
    await expect(jobs.repeat('report', utc('03-01T06:00'))).rejects.toThrow('not recorded');
    expectFew(4, 30);
    await expect(jobs.repeat('report', utc('03-02T06:00'))).rejects.toThrow('future');
    expectFew(3, 0);
  });
});

it('an interval gets its planned time', async () => {
  class Poller {
    @Interval(MINUTE)
    @Locked('poll')
    async poll(plannedAt: Date) {
      runs.push(short(plannedAt));
    }
  }
  await replica(Poller);
  await advance(MINUTE + 1_000);
  expect(runs).toEqual(['03-01T00:01']);
});

describe('list()', () => {
  it('is the same on every replica, also where a job is disabled', async () => {
    const jobs = (disabled: boolean) => {
      class Jobs {
        @Cron(DAILY, { timeZone: 'UTC', disabled })
        @Locked('shared')
        async slow() {
          await new Promise((resolve) => setTimeout(resolve, 2 * MINUTE));
        }

        @Interval(MINUTE)
        @Locked('poll')
        async poll() {
          throw new Error('no paper');
        }

        @Cron(utc('03-01T06:00'))
        @Locked('shared')
        async once() {}
      }
      return Jobs;
    };
    await until('03-01T05:59:30');
    const replicas = [await replica(jobs(false)), await replica(jobs(true))];
    await advance(70_000);
    const [first, second] = await Promise.all(replicas.map((one) => one.jobs.list()));
    const at = (state: string) => ({ plannedAt: utc('03-01T06:00'), state });
    expect(second).toEqual(first);
    expect(first).toMatchObject([
      { name: 'Jobs.once', schedule: 'once at 2026-03-01T06:00:00.000Z', nextTickAt: null },
      {
        name: 'Jobs.slow',
        schedule: '0 6 * * * UTC',
        nextTickAt: utc('03-02T06:00'),
        lastTick: at('running'),
      },
      {
        name: 'poll',
        schedule: 'every 60000 ms',
        nextTickAt: utc('03-01T06:01'),
        unsuccessfulTicks: [at('failed')],
      },
    ]);
  });

  it('gives a gauge that survives a restart, and returns to 0 after a success', async () => {
    const gauge = async ({ registry }: { registry: Registry }) =>
      /ticks_since_success\{scheduled_job="report"\} (\d+)/.exec(await registry.metrics())?.[1];
    await upAt('03-01T06:00', report());
    failure = new Error('no paper');
    await upAt('03-02T06:00', report());
    const app = await bootAt('03-03T07:00', report());
    expect(await gauge(app)).toBe('2');
    expect(await app.registry.metrics()).toMatch(/ticks_missed_total\{.*no-replica.*\} 1/);
    failure = undefined;
    await app.jobs.repeat('report', utc('03-03T06:00'));
    expect(await gauge(app)).toBe('0');
  });

  it('says that the store is unavailable', async () => {
    const { jobs } = await replica(report());
    store.look = () => Promise.reject(new Error('connection refused'));
    await expect(jobs.list()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });
});
