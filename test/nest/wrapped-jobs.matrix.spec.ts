// Tests scheduled jobs under the decorators of other libraries, and the boot check that each locked job is really
// scheduled and runs on only one replica.

import { AsyncLocalStorage } from 'node:async_hooks';

import {
  Injectable,
  Logger,
  Module,
  Scope,
  type INestApplicationContext,
  type DynamicModule,
  type Provider,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, Interval, ScheduleModule, SchedulerRegistry, Timeout } from '@nestjs/schedule';
import { CronJob } from 'cron';
import {
  CurrentAttempt,
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  ScheduledJobs,
  type Attempt,
  type DistributedLockOptions,
  type LockStore,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { Around, instanceDecorator, PassThrough, Retry, TimeLimit } from '../support/wrappers.js';

const HOURLY = '0 0 * * * *';
const TICK = `report (${HOURLY}) @ 2026-03-02T10:00:00.000Z`;
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const advance = (ms: number) => jest.advanceTimersByTimeAsync(ms);

let store: LockStore;
let outsider: LockService;
let runs: unknown[];
let log: string[];
const apps = new Set<INestApplicationContext>();

type ReplicaOptions = Partial<DistributedLockOptions> & {
  scheduler?: readonly DynamicModule[];
  instrument?: { instanceDecorator: typeof instanceDecorator };
};

async function replica(
  providers: Provider[],
  { scheduler = [ScheduleModule.forRoot()], instrument, ...options }: ReplicaOptions = {},
) {
  @Module({ imports: [...scheduler, DistributedLockModule.forRoot({ store, ...options })], providers })
  class App {}
  const app = await NestFactory.createApplicationContext(App, {
    logger: false,
    abortOnError: false,
    instrument,
  });
  apps.add(app);
  return app;
}

async function stop(app: INestApplicationContext) {
  const closed = app.close().finally(() => apps.delete(app));
  while (apps.has(app)) await advance(100);
  await closed;
}

/**
 * A job that records the replica of each attempt. `body` gets the number of the attempt, across all replicas. With
 * `onCrash: 'rerun'`, the marker `done` is written only at the end.
 */
function job(name: string, above: MethodDecorator[], body: (attempt: number) => unknown, options = {}) {
  const Above: MethodDecorator = (...place) => above.toReversed().forEach((one) => one(...place));
  class Reports {
    @Cron(HOURLY)
    @Above
    @Locked('report', { onCrash: 'rerun', ...options })
    async write() {
      return await body(runs.push(name));
    }
  }
  return Reports;
}

const fail = () => Promise.reject(new Error('supplier unavailable'));
const isDone = async () => (await outsider.show(`${TICK} done`)).holder !== null;

beforeEach(() => {
  jest.useFakeTimers({
    now: new Date('2026-03-02T09:59:58.900Z'),
    doNotFake: ['nextTick', 'queueMicrotask'],
  });
  [store, runs, log] = [memoryStore(), [], []];
  store.close = () => Promise.resolve();
  outsider = new LockService({ stores: { default: store } });
  for (const level of ['warn', 'error'] as const)
    jest.spyOn(Logger.prototype, level).mockImplementation((...[text]: unknown[]) => {
      log.push(String(text));
    });
});

afterEach(async () => {
  for (const app of apps) await stop(app);
  jest.useRealTimers();
  jest.restoreAllMocks();
});

describe('a retry above @Locked', () => {
  it('repeats the job on the holder of the tick, which is done only afterwards', async () => {
    for (const name of 'abc') await replica([job(name, [Retry(3, 5_000)], (n) => n < 3 && fail())]);
    await advance(8_000);
    expect([runs, await isDone()]).toEqual([['a', 'a'], false]);
    await advance(60_000);
    expect([runs, await isDone(), log]).toEqual([['a', 'a', 'a'], true, []]);
  });

  it("also repeats it with onCrash: 'stop', and its success counts", async () => {
    for (const name of 'abc')
      await replica([job(name, [Retry(3, 5_000)], (n) => n < 3 && fail(), { onCrash: 'stop' })]);
    await advance(70_000);
    const [status] = await [...apps][0]!.get(ScheduledJobs).list();
    expect([runs, status?.lastTick?.state, log]).toEqual([['a', 'a', 'a'], 'done', []]);
  });

  it('logs the error once when all attempts have failed', async () => {
    for (const name of 'ab') await replica([job(name, [Retry(2, 100)], fail)]);
    await advance(60_000);
    expect([runs, await isDone(), log]).toEqual([
      ['a', 'a'],
      true,
      ['Error: supplier unavailable', expect.stringContaining('[RUN_FAILED]')],
    ]);
  });

  it('gets the result of each attempt', async () => {
    const UntilTwo = Around(async (proceed) => (await proceed()) === 1 && (await proceed()));
    for (const name of 'ab') await replica([job(name, [UntilTwo], (n) => n)]);
    await advance(60_000);
    expect(runs).toEqual(['a', 'a']);
  });

  it('runs each attempt in its own async context', async () => {
    const context = new AsyncLocalStorage<number>();
    let count = 0;
    const Numbered = Around((proceed) => context.run((count += 1), proceed));
    const seen: unknown[] = [];
    await replica([job('a', [Retry(2, 100), Numbered], () => seen.push(context.getStore()) && fail())]);
    await advance(5_000);
    expect(seen).toEqual([1, 2]);
  });

  async function takeTickFromHolder() {
    const { holder } = await outsider.show(TICK);
    await outsider.forceRelease(TICK, { token: holder?.token ?? 0, reason: 'test' });
  }

  it('does not run after the tick was lost', async () => {
    for (const name of 'ab') await replica([job(name, [Retry(3, 40_000)], (n) => n === 1 && fail())]);
    await advance(2_000);
    await takeTickFromHolder();
    await advance(120_000);
    expect([runs, await isDone()]).toEqual([['a', 'b'], true]);
  });

  it('does not run if the tick was lost while it waited for the lock of the job', async () => {
    await replica([job('a', [Retry(2, 2_000)], fail)]);
    await advance(2_000);
    const busy = await outsider.acquire('report');
    await advance(2_000);
    const { holder } = await outsider.show(TICK);
    const lost = new Promise<void>((resolve) =>
      [...apps][0]!.get(LockService).events.subscribe(({ type }) => type === 'lease-lost' && resolve()),
    );
    await store.release({ key: outsider.qualify(TICK), ownerId: holder!.ownerId, keepForMs: 0 }, 1_000);
    void lost.then(() => busy.release());
    await advance(60_000);
    expect([runs, await isDone()]).toEqual([['a'], false]);
  });

  it('leaves the tick to another replica at a shutdown between two attempts', async () => {
    const [first] = [
      await replica([job('a', [Retry(2, 3_000)], fail)]),
      await replica([job('b', [Retry(2, 3_000)], () => undefined)]),
    ];
    await advance(2_000);
    await stop(first);
    await advance(60_000);
    expect([runs, log]).toEqual([['a', 'b'], [expect.stringContaining('RUN_INTERRUPTED')]]);
  });
});

describe('a timeout above @Locked', () => {
  it.each([
    ['alone', () => [TimeLimit(1_000)], 1],
    ['below a retry', () => [Retry(3, 100), TimeLimit(1_000)], 2],
    ['above a retry', () => [TimeLimit(1_000), Retry(3, 100)], 1],
  ])('%s holds the tick until the job has ended, and no standby runs it', async (_, above, attempts) => {
    for (const name of 'abc') await replica([job(name, above(), (n) => n === 1 && sleep(1_500))]);
    await advance(2_200);
    expect(await isDone()).toBe(false);
    await advance(60_000);
    expect([runs, await isDone()]).toEqual([Array(attempts).fill('a'), true]);
  });

  it('lets a retry repeat a slow success as often as without the lock', async () => {
    class Unlocked {
      @Cron(HOURLY)
      @Retry(3, 100)
      @TimeLimit(600)
      async write() {
        runs.push('unlocked');
        await sleep(1_000);
      }
    }
    await replica([Unlocked]);
    for (const name of 'ab') await replica([job(name, [Retry(3, 100), TimeLimit(600)], () => sleep(1_000))]);
    await advance(60_000);
    expect(runs.sort()).toEqual([...'aaa', ...Array(3).fill('unlocked')]);
  });

  it('lets a standby whose attempts have all timed out take over with one run', async () => {
    const holder = await outsider.acquire(TICK);
    await replica([job('b', [Retry(3, 100), TimeLimit(1_000)], () => undefined)]);
    await advance(10_000);
    await holder.release();
    await advance(10_000);
    expect([runs, await isDone()]).toEqual([['b'], true]);
  });

  // Decorators, durations and failures are drawn from the seeded Math.random.
  it.each(Array.from({ length: 25 }, (_, i) => i))('runs generated job %i on one replica', async () => {
    const upTo = (n: number) => Math.floor(Math.random() * n);
    const draws = [() => Retry(1 + upTo(3), upTo(2_000)), () => TimeLimit(1 + upTo(2_000)), PassThrough];
    const above = Array.from({ length: 1 + upTo(3) }, () => draws[upTo(3)]!());
    let running = 0;
    const seen = new Set<string>();
    const body = async () => {
      seen.add(`${(running += 1)} running, done: ${await isDone()}`);
      await sleep(upTo(3_000));
      running -= 1;
      return upTo(2) ? fail() : 'sent';
    };
    const results: [replica: string, result: unknown][] = [];
    const options = upTo(2) ? { onBusy: 'skip' } : {};
    for (const name of 'abc') {
      const Watched = Around(async (proceed) => results.push([name, await proceed()]));
      await replica([job(name, [...above, Watched], body, options)]);
    }
    await advance(120_000);
    expect([new Set(runs).size, [...seen], await isDone()]).toEqual([1, ['1 running, done: false'], true]);
    // On the replica that ran the job, every successful attempt must have returned the job's result, and not been
    // skipped.
    expect(results.filter(([name, result]) => name === runs[0] && result !== 'sent')).toEqual([]);
  });
});

describe.each([
  ['structuredClone', (args: unknown[]) => structuredClone(args)],
  ['JSON', (args: unknown[]) => JSON.parse(JSON.stringify(args)) as unknown[]],
])('a decorator that copies the arguments with %s', (_, copy) => {
  const LogsCopy = Around((proceed, args) => copy(args) && proceed());

  it.each([
    ['logs the copy', LogsCopy],
    ['passes the copy on', Around((proceed, args) => proceed(copy(args)))],
  ])('and %s runs the job once per tick', async (_what, Copies) => {
    for (const name of 'ab') await replica([job(name, [Copies], () => undefined)]);
    await advance(10_000);
    expect([runs, await isDone(), log]).toEqual([['a'], true, []]);
  });

  it('may log them between @Idempotent and @Locked', async () => {
    class Invoices {
      @Idempotent('send:<id>')
      @LogsCopy
      @Locked('invoice:<id>')
      async send(id: string) {
        return runs.push(id);
      }
    }
    const invoices = (await replica([Invoices], { idempotency: { store: memoryIdempotencyStore() } })).get(
      Invoices,
    );
    expect([await invoices.send('1'), await invoices.send('1'), runs]).toEqual([1, 1, ['1']]);
  });

  it('may log them in a recovery', async () => {
    jest.useRealTimers();
    class Payouts {
      @LogsCopy
      @Idempotent('payout:<id>', { recover: true })
      async pay(id: string, @CurrentAttempt() attempt?: Attempt) {
        await attempt!.step('send', { id }, async () => 'sent', { onUnknown: 'reject' });
        if (runs.push(id) === 1) throw new Error('the ledger is unavailable');
      }
    }
    @Module({ imports: [LockTesting.module()], providers: [Payouts] })
    class App {}
    const app = await NestFactory.createApplicationContext(App, { logger: false, abortOnError: false });
    try {
      await expect(app.get(Payouts).pay('1')).rejects.toThrow('is unfinished');
      expect([await LockTesting.recover(), runs]).toEqual([[], ['1', '1']]);
    } finally {
      await app.close();
    }
  });
});

describe('a decorator above @Locked', () => {
  it('that defers the call runs each tick once, and is reported only until that is known', async () => {
    const Defers = Around((proceed) => void setTimeout(proceed, 50));
    await replica([job('a', [Defers], () => undefined)]);
    await advance(3_610_000);
    expect([runs, log]).toEqual([['a', 'a'], [expect.stringMatching(/DROPPED.*defer.*once per tick/)]]);
  });

  it('that drops the arguments is reported in each tick', async () => {
    await replica([job('a', [Around((proceed) => proceed([]))], () => undefined)]);
    await advance(3_610_000);
    expect(log).toEqual(Array(2).fill(expect.stringContaining('JOB_ARGUMENTS_DROPPED')));
  });

  it.each([
    [60_000, 3_600_000],
    [4_000_000, 4_000_000],
  ])('that hangs after an attempt holds the tick, under maxHoldMs %i, for %i ms', async (maxHoldMs, ms) => {
    const Hangs = Around(async (proceed) => [await proceed(), await new Promise(() => undefined)]);
    await replica([job('a', [Hangs], () => undefined, { maxHoldMs })]);
    await advance(ms - 5_000);
    expect(await isDone()).toBe(false);
    await advance(10_000);
    expect([await isDone(), (await outsider.show(TICK)).holder]).toEqual([true, null]);
  });
});

describe('a decorator that calls the job for each tenant', () => {
  const tenants = new AsyncLocalStorage<string>();
  const inTurn = (ids: string[]) =>
    Around(async (proceed) => {
      for (const id of ids) await tenants.run(id, async () => proceed()).catch(() => undefined);
    });
  const atOnce = (ids: string[]) =>
    Around((proceed) => Promise.allSettled(ids.map((id) => tenants.run(id, proceed))));

  it.each([
    ['in turn', inTurn],
    ['at once', atOnce],
  ])('%s runs and retries each tick on one replica, in any order', async (_, forEach) => {
    const seen: unknown[] = [];
    const body = () => seen.push(tenants.getStore()) && tenants.getStore() !== 'z' && fail();
    for (const ids of ['xyz', 'yzx'])
      await replica([job(ids, [forEach([...ids]), Retry(2, 100)], body)], {
        tenant: () => tenants.getStore(),
      });
    await advance(300_000);
    expect(seen.sort()).toEqual([...'xxyyz']);
    expect([...apps].flatMap((app) => app.get(LockService).overview().held)).toEqual([]);
  });
});

describe('the boot', () => {
  class Base {
    @Cron(HOURLY)
    @Locked('report')
    async write() {
      runs.push('base');
    }
  }
  class Overrides extends Base {
    @Cron(HOURLY)
    override async write() {
      await super.write();
    }
  }
  const DropsMetadata: MethodDecorator = (_target, _name, descriptor: PropertyDescriptor) => {
    const method = descriptor.value;
    descriptor.value = function (...args: unknown[]) {
      return method.apply(this, args);
    };
  };
  class Hidden {
    @DropsMetadata
    @Interval(1_000)
    @Locked('report')
    async write() {}
  }
  @Injectable({ scope: Scope.REQUEST })
  class PerRequest extends Base {}
  class Static {
    @Cron(HOURLY)
    @Locked('report')
    static async write() {}
  }
  const unarmed = [
    [Overrides, /Overrides\.write.*every replica.*key of its own/],
    [Hidden, /Hidden\.write.*never runs.*topmost/],
    [PerRequest, /Base\.write.*never runs.*singleton/],
    [Static, /Static\.write.*never runs.*singleton/],
  ] as const;
  const ours = () => log.filter((line) => line.startsWith('['));

  it.each(unarmed)('fails because %p has no job', async (type, message) => {
    await expect(replica([type])).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringMatching(message),
    });
  });

  it.each([
    ['absent', []],
    ['off', [ScheduleModule.forRoot({ cronJobs: false, intervals: false })]],
  ])('accepts them if the scheduler is %s', async (_, scheduler) => {
    await replica([Base, ...unarmed.map(([type]) => type)], { scheduler });
    expect(ours().filter((line) => line.includes('JOB_'))).toEqual([]);
  });

  class FollowsAdvice extends Base {
    @Cron(HOURLY)
    @Locked('own report')
    override async write() {
      await super.write();
    }
  }
  class Inherits extends Base {}
  class WrappedByClassDecorator extends Base {}
  const inherited = Object.getOwnPropertyDescriptor(Base.prototype, 'write')!;
  PassThrough()(Base.prototype, 'write', inherited);
  Object.defineProperty(WrappedByClassDecorator.prototype, 'write', inherited);

  it.each([Base, FollowsAdvice, Inherits, WrappedByClassDecorator])('arms %p', async (type) => {
    for (const instrument of [undefined, { instanceDecorator }, { instanceDecorator }])
      await replica([type], { instrument });
    await advance(10_000);
    expect([runs, log]).toEqual([['base'], []]);
  });

  it('accepts an override without a schedule, a disabled job and @Timeout', async () => {
    class Others extends Base {
      override async write() {}

      @Cron(HOURLY, { disabled: true })
      @Locked('disabled')
      async disabled() {}

      @Timeout(1_000)
      @Locked('once')
      async once() {}
    }
    await replica([Others]);
    expect(log).toEqual([]);
  });
});

describe('jobs that are created at run time', () => {
  async function starter() {
    const jobs = (await replica([])).get(ScheduledJobs);
    return (name: string, shop: string) =>
      new CronJob(
        '0 * * * * *',
        jobs.oncePerTick(name, () => runs.push(shop)),
        null,
        true,
      );
  }

  it('fail each tick that another job of their name has taken', async () => {
    const start = await starter();
    for (const shop of 'xyz') start('report', shop);
    await advance(70_000);
    const failure = expect.stringMatching(/named "report".*did not run.*own name/);
    expect([runs, log]).toEqual([['x', 'x'], Array(4).fill(failure)]);
  });

  describe('at boot', () => {
    type Planned = readonly [name: string, time: string, isStarted?: boolean];

    function boot(...planned: Planned[]) {
      const useFactory = (jobs: ScheduledJobs, registry: SchedulerRegistry) => ({
        onModuleInit() {
          for (const [index, [name, time, isStarted = true]] of planned.entries()) {
            const onTick = jobs.oncePerTick(name, () => runs.push(index));
            registry.addCronJob(`job ${index}`, new CronJob(time, onTick, null, isStarted));
          }
        },
      });
      return replica([{ provide: 'jobs', inject: [ScheduledJobs, SchedulerRegistry], useFactory }]);
    }

    it('are rejected if two started ones have one name and schedule', () =>
      expect(boot(['report', HOURLY], ['report', HOURLY])).rejects.toThrow(/named "report".*own name/));

    it.each<[string, Planned, number[]]>([
      ['its own name', ['summary', HOURLY], [0, 1]],
      ['another schedule', ['report', '5 0 * * * *'], [0, 1]],
      ['not been started', ['report', HOURLY, false], [0]],
    ])('run if the second one has %s', async (_, second, expected) => {
      await boot(['report', HOURLY], second);
      await advance(70_000);
      expect([runs.sort(), log]).toEqual([expected, []]);
    });
  });

  it('log nothing if one replaces a stopped one within a tick', async () => {
    const start = await starter();
    const old = start('report', 'old');
    while (runs.length === 0) await advance(100);
    void old.stop();
    // A replica's clock may be set back, so that the new timer fires for the same tick.
    jest.setSystemTime(Date.now() - 1_000);
    start('report', 'new');
    await advance(70_000);
    expect([runs, log]).toEqual([['old', 'new'], []]);
  });

  it.each([
    ['is cleared', true, []],
    ['goes on', false, Array(3).fill(expect.stringContaining('named "report"'))],
  ])('tell whether an interval %s when another one takes its name', async (_, isCleared, expected) => {
    const jobs = (await replica([])).get(ScheduledJobs);
    const onTick = (): (() => unknown) => jobs.oncePerTick('report', () => undefined, { everyMs: 10_000 });
    await advance(10_000 - (Date.now() % 10_000));
    const old = setInterval(onTick(), 10_000);
    await advance(10_100);
    if (isCleared) clearInterval(old);
    const replacement = onTick();
    void replacement(); // it runs at once, and then in each period
    const timer = setInterval(replacement, 10_000);
    await advance(30_000);
    [old, timer].forEach(clearInterval);
    expect(log).toEqual(expected);
  });

  it('all run with names of their own', async () => {
    const start = await starter();
    for (const shop of 'xyz') start(`report:${shop}`, shop);
    await advance(70_000);
    expect([runs.sort(), log]).toEqual([[...'xxyyzz'], []]);
  });

  it('may replace a job of the same name', async () => {
    const start = await starter();
    const old = start('report', 'old');
    await advance(1_500);
    await old.stop();
    start('report', 'new');
    await advance(70_000);
    expect([runs, log]).toEqual([['old', 'new'], []]);
  });
});
