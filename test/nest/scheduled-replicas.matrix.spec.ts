import { Logger, type Provider } from '@nestjs/common';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { Test, type TestingModule } from '@nestjs/testing';
import { CronJob } from 'cron';
import {
  DistributedLockModule,
  IdempotencyKey,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  ScheduledJobs,
  type IdempotencyStore,
  type IdempotentOptions,
  type LockedOptions,
  type LockStore,
} from 'nestjs-distributed-lock';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { Registry } from 'prom-client';

const MINUTE = 60_000;
const EACH_MINUTE = '0 * * * * *';
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const advance = (ms: number) => jest.advanceTimersByTimeAsync(ms);
const hang = () => new Promise(() => undefined);

let store: LockStore;
let records: IdempotencyStore;
let outsider: LockService;
let runs: unknown[];
let log: string[];
const apps = new Set<TestingModule>();

async function replica(...providers: Provider[]) {
  const registry = new Registry();
  const app = await Test.createTestingModule({
    imports: [
      ScheduleModule.forRoot(),
      DistributedLockModule.forRoot({ store, idempotency: { store: records } }),
      LockMetricsModule.forRoot({ registry }),
    ],
    providers,
  }).compile();
  apps.add(await app.init());
  return Object.assign(app, { registry });
}

async function stop(app: TestingModule) {
  const closed = app.close().finally(() => apps.delete(app));
  while (apps.has(app)) await advance(100);
  await closed;
}

/** A job that records the minute of each run. */
function job(
  body: (run: number) => unknown = () => undefined,
  options: LockedOptions<'throw' | 'skip'> = {},
) {
  class Reports {
    @Cron(EACH_MINUTE)
    @Locked('report', options)
    async write(plannedAt: Date): Promise<void> {
      await body(runs.push(plannedAt.getUTCMinutes()));
    }
  }
  return Reports;
}

beforeEach(() => {
  jest.useFakeTimers({ now: new Date('2026-03-02T09:00:55Z'), doNotFake: ['nextTick', 'queueMicrotask'] });
  [store, records, runs, log] = [memoryStore(), memoryIdempotencyStore(), [], []];
  store.close = records.close = () => Promise.resolve();
  outsider = new LockService({ stores: { default: store } });
  for (const level of ['warn', 'error'] as const)
    jest
      .spyOn(Logger.prototype, level)
      .mockImplementation((...[text]: unknown[]) => void log.push(String(text)));
});

afterEach(async () => {
  for (const app of apps) await stop(app);
  jest.useRealTimers();
  jest.restoreAllMocks();
});

describe('the identity of a job', () => {
  class Settlement {
    @Cron(EACH_MINUTE)
    @Locked('report')
    async run() {
      runs.push(this.constructor.name);
    }
  }
  class Cards extends Settlement {}
  class Wires extends Settlement {}

  it.each([
    ['providers that inherit it', [Cards, Wires], ['Cards', 'Wires']],
    ['methods with the same key', [Cards, job()], [1, 'Cards']],
    [
      'instances from factories',
      ['a', 'b'].map((provide) => ({ provide, useFactory: () => new Cards() })),
      ['Cards', 'Cards'],
    ],
  ])('differs between %s', async (_, providers, expected) => {
    await replica(...providers);
    await replica(...providers.toReversed());
    await advance(10_000);
    expect([runs.sort(), log]).toEqual([expected, []]);
  });

  it('survives a rename', async () => {
    await replica(job());
    await replica(Settlement);
    await advance(10_000);
    expect(runs).toHaveLength(1);
    expect(log).toEqual([expect.stringContaining('[RUN_SHARED]')]);
  });

  it.each([[[Cards]], [[Cards, Wires]]])(
    'reads and writes the done marker under the name of 0.2: %p',
    async (providers) => {
      const key = (minute: number) => `report Settlement.run @ 2026-03-02T09:0${minute}:00.000Z`;
      await outsider.acquire(`${key(1)} done`);
      await replica(...providers);
      await advance(20_000);
      expect(runs).toEqual([]);
      await advance(MINUTE);
      expect(runs).toHaveLength(providers.length);
      expect((await outsider.show(`${key(2)} done`)).holder).not.toBeNull();
    },
  );
});

describe('a run that is due', () => {
  it('survives the replacement of all replicas while its lock is busy', async () => {
    const busy = await outsider.acquire('report');
    const old = await replica(job());
    await advance(MINUTE + 10_000);
    await replica(job());
    await stop(old);
    await advance(5_000);
    await busy.release();
    await advance(5_000);
    await replica(job());
    await advance(5_000);
    expect(runs).toEqual([1, 2]);
  });

  it('is not recovered by a replica on which the job is stopped', async () => {
    const lock = { onCrash: 'rerun' } as const;
    const old = await replica(job(hang, lock));
    await advance(6_000);
    await stop(old);
    for (const one of (await replica(job(undefined, lock))).get(SchedulerRegistry).getCronJobs().values())
      await one.stop();
    await advance(5_000);
    expect(runs).toEqual([1]);
  });

  it.each([
    ['gets the grace period for its nested calls', 100, [1]],
    ['is repeated when it outlasts the grace period', 1_500, [1, 1]],
  ])('%s', async (_, paymentMs, expected) => {
    const paid = new Set<number>();
    class Payouts {
      @Cron('0 1 * * * *')
      @Locked('payouts', { onCrash: 'rerun' })
      async run() {
        runs.push(1);
        for (let id = 0; id < 20; id += 1) await this.pay(id).catch(() => undefined);
      }

      @Idempotent('payout:<id>', { onCrash: 'rerun' })
      async pay(id: number) {
        const app = [...apps][0] as TestingModule;
        await sleep(paymentMs);
        if (!apps.has(app)) await hang(); // its process has exited
        paid.add(id);
      }
    }
    const old = await replica(Payouts);
    await advance(5_500);
    await stop(old);
    await replica(Payouts);
    await advance(2 * MINUTE);
    expect([runs, paid.size]).toEqual([expected, 20]);
  });

  it('is not held up by an earlier run that has exceeded maxHoldMs', async () => {
    await replica(job(hang, { maxHoldMs: 1_000 }));
    await replica(job(hang, { maxHoldMs: 1_000 }));
    await advance(2 * MINUTE);
    expect(runs).toEqual([1, 2]);
  });

  it('is not held up by an earlier run that was force-released', async () => {
    await replica(job(hang));
    await advance(10_000);
    const { holder } = await outsider.show('report');
    await outsider.forceRelease('report', { token: holder?.token ?? 0, reason: 'hangs' });
    await advance(MINUTE);
    expect(runs).toEqual([1, 2]);
  });

  it("is dropped with onBusy: 'skip' while an earlier one runs", async () => {
    const Slow = job((run) => run === 1 && sleep(2.5 * MINUTE), { onBusy: 'skip' });
    await replica(Slow);
    await replica(Slow);
    await advance(4 * MINUTE);
    expect(runs).toEqual([1, 4]);
  });

  it('is retried while the guarded database is unavailable', async () => {
    const { fences } = (await replica(job())).get(LockService);
    let isDown = true;
    fences.add({
      raise: ({ key }) =>
        isDown && key === 'report' ? Promise.reject(new Error('connection refused')) : Promise.resolve(),
    });
    await advance(30_000);
    expect(runs).toEqual([]);
    isDown = false;
    await advance(15_000);
    expect([runs, log]).toEqual([[1], []]);
  });

  it('is logged and counted as missed when its waitMs is over', async () => {
    await outsider.acquire('report');
    const { registry } = await replica(job(undefined, { waitMs: 1_000 }));
    await advance(10_000);
    expect(log).toEqual([expect.stringMatching(/09:01:00.000Z was missed.*still held/)]);
    expect(await registry.metrics()).toMatch(/ticks_missed_total\{.*not-started.*\} 1/);
  });
});

it('the search for unfinished runs warns once, when it gives up on an unavailable store', async () => {
  class Yearly {
    @Cron('0 0 1 1 *')
    @Locked('report')
    async write() {}
  }
  await replica(Yearly);
  for (const command of ['tryAcquire', 'look'] as const)
    store[command] = () => Promise.reject(new Error('connection refused'));
  const warnings = () => log.filter((line) => line.startsWith('[RUN_RECOVERY_FAILED]'));
  await advance(MINUTE);
  expect(warnings()).toEqual([]);
  await advance(60 * MINUTE);
  expect(warnings()).toHaveLength(1);
});

describe('a job that calls a locked method', () => {
  class Writer {
    @Locked('report')
    async write(value: unknown) {
      runs.push(value);
    }
  }

  async function dynamic(work: (writer: Writer, minute: number) => unknown, options = {}) {
    const app = await replica(Writer);
    const onTick = app
      .get(ScheduledJobs)
      .oncePerTick('report', (at) => work(app.get(Writer), at.getUTCMinutes()), options);
    app.get(SchedulerRegistry).addCronJob('report', new CronJob(EACH_MINUTE, onTick, null, true));
    return app;
  }

  it('runs once per tick with oncePerTick(), and is recovered', async () => {
    const options = { onCrash: 'rerun' };
    const old = await dynamic(hang, options);
    await advance(6_000);
    await stop(old);
    for (let i = 0; i < 3; i += 1) await dynamic((writer, minute) => writer.write(minute), options);
    await advance(2 * MINUTE);
    expect(runs).toEqual([1, 2, 3]);
  });

  it('skips overlaps with oncePerTick()', async () => {
    await dynamic((writer, minute) => writer.write(minute).then(() => sleep(1.5 * MINUTE)), {
      onBusy: 'skip',
    });
    await advance(3 * MINUTE);
    expect([runs, log]).toEqual([[1, 3], []]);
  });

  it('needs everyMs outside a CronJob', async () => {
    const jobs = (await replica()).get(ScheduledJobs);
    await expect(jobs.oncePerTick('a', () => runs.push('a'))()).rejects.toThrow('everyMs');
    const onTick = jobs.oncePerTick('b', () => runs.push('b'), { everyMs: MINUTE });
    await Promise.all([onTick(), onTick(), advance(1_000)]);
    expect(runs).toEqual(['b']);
  });
});

describe('an idempotent step of a job', () => {
  function billing(options: IdempotentOptions, afterStep: () => unknown = () => undefined) {
    class Billing {
      @Cron(EACH_MINUTE)
      @Locked('fees', { onCrash: 'rerun' })
      async daily() {
        await this.charge('42');
        await this.charge('42');
        await afterStep();
      }

      @Idempotent('fee:<customer>', options)
      async charge(customer: string, @IdempotencyKey() key?: string) {
        runs.push(key);
        return customer;
      }
    }
    return Billing;
  }

  it('warns once when it gets the record of an earlier tick, and not for that of its own tick', async () => {
    await replica(billing({}));
    await advance(10_000);
    expect(log).toEqual([]);
    await advance(2 * MINUTE);
    expect([runs, log]).toEqual([
      ['fee:42'],
      [expect.stringMatching(/RUN_REPLAYED.*fee:<customer>.*perTick/)],
    ]);
  });

  it('runs in every tick with perTick, and forwards a key of that tick', async () => {
    await replica(billing({ perTick: true }));
    await replica(billing({ perTick: true }));
    await advance(MINUTE + 10_000);
    expect([runs, log]).toEqual([['fee:42@2026-03-02T09:01:00.000Z', 'fee:42@2026-03-02T09:02:00.000Z'], []]);
  });

  it('is not repeated with perTick when another replica repeats the tick', async () => {
    const first = await replica(billing({ perTick: true }, hang));
    await advance(10_000);
    let repeats = 0;
    await replica(billing({ perTick: true }, () => (repeats += 1)));
    await stop(first);
    await advance(20_000);
    expect([runs.length, repeats]).toEqual([1, 1]);
  });

  it('is rejected with perTick outside a scheduled run', async () => {
    const type = billing({ perTick: true });
    await expect((await replica(type)).get(type).charge('42')).rejects.toMatchObject({
      code: 'IDEMPOTENCY_KEY_INVALID',
      message: expect.stringContaining('outside a scheduled run') as string,
    });
  });

  it('warns, or runs in every tick with perTick, if it is the scheduled method itself', async () => {
    class Jobs {
      @Cron(EACH_MINUTE)
      @Idempotent()
      @Locked('a')
      async fixed() {
        runs.push('fixed');
      }

      @Cron(EACH_MINUTE)
      @Idempotent({ perTick: true })
      @Locked('b')
      async ticking() {
        runs.push('ticking');
      }
    }
    await replica(Jobs);
    await advance(MINUTE + 10_000);
    expect(runs.sort()).toEqual(['fixed', 'ticking', 'ticking']);
    expect(log).toEqual([expect.stringMatching(/RUN_REPLAYED.*Jobs.fixed/)]);
  });
});

describe('a job that only some replicas may run', () => {
  it('works in every tick if the others disable it', async () => {
    for (const disabled of [true, false, true]) {
      class Reports {
        @Cron(EACH_MINUTE, { disabled })
        @Locked('report')
        async write() {
          runs.push(disabled);
        }
      }
      await replica(Reports);
    }
    await advance(3 * MINUTE + 10_000);
    expect([runs, log]).toEqual([[false, false, false, false], []]);
  });
});
