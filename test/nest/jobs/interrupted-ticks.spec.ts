// An interrupted tick has failed, unless its job has `onCrash: 'rerun'`. test/guarantees/jobs/schedules/ticks.full.spec.ts kills
// real processes.
import { Inject } from '@nestjs/common';
import { Cron, SchedulerRegistry } from '@nestjs/schedule';
import { CronJob } from 'cron';
import { Locked, LockService, ScheduledJobs, type LockStore } from 'nestjs-distributed-lock';

import {
  advance,
  cluster,
  DAILY,
  fail,
  lastState,
  MINUTE,
  settled,
  sleep,
  TICK,
  until,
  useJobCluster,
  type JobReplica,
} from './job-cluster.js';

interface Options {
  readonly onCrash?: 'stop' | 'rerun' | 'reject';
}

let runs: number;
/** What the first run does. Later runs succeed at once. */
let firstRun: (locks: LockService) => Promise<unknown>;

useJobCluster();
beforeEach(() => void (runs = 0));

const work = async (locks: LockService) => void ((runs += 1) === 1 && (await firstRun(locks)));

const JOBS = {
  '@Locked'(options: Options) {
    class Billing {
      @Inject(LockService) locks!: LockService;

      @Cron(DAILY, { name: 'billing', timeZone: 'UTC' })
      @Locked('billing', options)
      async run() {
        await work(this.locks);
      }
    }
    return Billing;
  },
  'oncePerTick()'(options: Options) {
    class Billing {
      @Inject(LockService) locks!: LockService;
      @Inject(ScheduledJobs) jobs!: ScheduledJobs;
      @Inject(SchedulerRegistry) scheduler!: SchedulerRegistry;

      onModuleInit() {
        const onTick = this.jobs.oncePerTick('billing', () => work(this.locks), options);
        this.scheduler.addCronJob(
          'billing',
          CronJob.from({ cronTime: DAILY, timeZone: 'UTC', onTick, start: true }),
        );
      }
    }
    return Billing;
  },
};

/** One replica's view of the shared store. After `cut()`, none of its requests arrives. */
function connection() {
  let isCut = false;
  const store = new Proxy<LockStore>(cluster.store, {
    get(target, name) {
      const member: unknown = Reflect.get(target, name);
      if (typeof member !== 'function') return member;
      const isRequest = ['tryAcquire', 'renew', 'release', 'look'].includes(String(name));
      return (...args: unknown[]): unknown => (isCut && isRequest ? fail() : member.apply(target, args));
    },
  });
  return { store, cut: () => void (isCut = true), mend: () => void (isCut = false) };
}

type Link = ReturnType<typeof connection>;

/** Each interrupts the first run, and stops its replica if that does not survive. */
const FAULTS: Record<string, { run(link: Link, locks: LockService): Promise<unknown>; stops?: true }> = {
  'a crash': {
    run: (link) => new Promise(link.cut),
    stops: true,
  },
  'a lost lock': {
    async run(link) {
      await sleep(2_000).then(link.cut);
      await sleep(40_000).then(link.mend);
      await fail();
    },
  },
  'a stop at shutdownSignal': {
    run: (_, locks) => sleep(3_000).then(() => locks.shutdownSignal.throwIfAborted()),
    stops: true,
  },
};

const unresolvedOf = async ({ jobs }: JobReplica) => (await jobs.history('billing')).unresolvedTicks;

describe.each(Object.entries(JOBS))('a tick of %s', (_, job) => {
  describe.each(Object.entries(FAULTS))('after %s', (name, fault) => {
    /** Returns a healthy replica, which stood by or has booted afterwards. */
    async function interrupt(options: Options, successor: string) {
      const link = connection();
      firstRun = (locks) => fault.run(link, locks);
      const first = await cluster.boot(job(options), { store: link.store });
      await until('03-01T06:00:01');
      const standby = successor === 'a standby' ? await cluster.boot(job(options)) : undefined;
      if (fault.stops) await cluster.stop([first]);
      // A process that has crashed logs nothing.
      if (name === 'a crash') cluster.log.length = 0;
      await advance(MINUTE);
      const app = standby ?? (await cluster.boot(job(options)));
      await advance(2 * MINUTE);
      return app;
    }

    describe.each(['a standby', 'the next boot'])('with %s', (successor) => {
      it('does not run again, is logged, and is listed until it is repeated', async () => {
        await interrupt({}, successor);
        const app = await cluster.restartAt('03-01T06:10', job({}));
        await advance(MINUTE);
        expect([runs, await unresolvedOf(app)]).toEqual([1, [{ plannedAt: TICK, state: 'failed' }]]);
        expect(cluster.logged('RUN_INTERRUPTED')).toEqual([
          expect.stringMatching(/does not run again by itself.*onCrash: 'rerun'/),
        ]);

        await settled(app.jobs.repeat('billing', TICK));
        expect([runs, await lastState(app), await unresolvedOf(app)]).toEqual([2, 'done', []]);
      });

      it("runs again with onCrash: 'rerun'", async () => {
        const app = await interrupt({ onCrash: 'rerun' }, successor);
        expect([runs, await lastState(app), await unresolvedOf(app)]).toEqual([2, 'done', []]);
      });
    });

    it("does not run again with onCrash: 'reject', and the next tick runs", async () => {
      await interrupt({ onCrash: 'reject' }, 'a standby');
      expect(runs).toBe(1);
      const app = await cluster.restartAt('03-02T05:59:58', job({ onCrash: 'reject' }));
      expect([runs, await lastState(app)]).toEqual([2, 'done']);
    });
  });

  it.each(['a crash', 'a shutdown'])(
    'still runs after %s while it only waited for its lock',
    async (fault) => {
      firstRun = async () => undefined;
      const link = connection();
      const first = await cluster.boot(job({}), { store: link.store });
      const keys = ['billing', 'billing (job)'].map((key) => `shop:${key}`);
      for (const key of keys)
        await cluster.store.tryAcquire({ key, ownerId: 'a'.repeat(32), ttlMs: 40_000 }, 1_000);
      await until('03-01T06:00:01');
      const standby = await cluster.boot(job({}));
      if (fault === 'a crash') link.cut();
      await cluster.stop([first]);
      expect(runs).toBe(0);
      await advance(2 * MINUTE);
      expect([runs, await lastState(standby), await unresolvedOf(standby)]).toEqual([1, 'done', []]);
    },
  );
});

it('onCrash on a @Locked without a schedule fails the boot', async () => {
  class Billing {
    @Locked('billing', { onCrash: 'rerun' })
    async run() {}
  }
  await expect(cluster.boot(Billing)).rejects.toMatchObject({
    code: 'LOCK_CONFIG_INVALID',
    message: expect.stringMatching(/Billing.run has onCrash.*@Cron or @Interval.*move it to @Idempotent/),
  });
});
