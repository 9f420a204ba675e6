import { Cron, Interval } from '@nestjs/schedule';
import { CronJob } from 'cron';
import { Idempotent, Locked } from 'nestjs-distributed-lock';

import {
  advance,
  cluster,
  DAILY,
  fail,
  HOUR,
  lastState,
  MINUTE,
  report,
  settled,
  sleep,
  TICK,
  until,
  useJobCluster,
  utc,
  type JobReplica,
} from './job-cluster.js';

useJobCluster();

const EACH_MINUTE = '* * * * *';
let bills: string[];
let customers: string[];
beforeEach(() => {
  [bills, customers] = [[], ['a', 'b']];
});

class Billing {
  @Cron(DAILY, { timeZone: 'UTC' })
  @Locked('billing')
  async run() {
    cluster.runs.push('billing');
    for (const id of customers) await this.bill(id);
  }

  @Idempotent('bill:<id>', { perTick: true })
  async bill(id: string) {
    if (id === 'failing') await fail();
    bills.push(id);
    await sleep(1_000);
  }
}

const unresolved = async ({ jobs }: JobReplica, name = 'report') =>
  (await jobs.history(name)).unresolvedTicks.map(({ state }) => state);

describe('a pause', () => {
  it('stops the ticks of all replicas, is shown, and catches nothing up', async () => {
    const [one, other] = [await cluster.boot(report(EACH_MINUTE)), await cluster.boot(report(EACH_MINUTE))];
    const since = new Date();
    for (const reason of ['bank\ndown', 'again']) await one.jobs.pause('report', { reason });
    await until('03-01T06:02:30');
    expect(await other.jobs.list()).toMatchObject([
      { paused: { since, reason: 'bank\ndown' }, lastTick: { state: 'ended' }, unsuccessfulTicks: [] },
    ]);
    expect(await other.registry.metrics()).toContain('job_paused{scheduled_job="report"} 1');
    for (const { jobs } of [one, other]) await jobs.resume('report');
    await advance(MINUTE);
    expect([cluster.runs, await unresolved(one)]).toEqual([['03-01T06:03'], []]);
    expect(await other.registry.metrics()).toContain('job_paused{scheduled_job="report"} 0');
    expect(cluster.logged('JOB_PAUSED')).toEqual([expect.stringMatching(/bank.+down/)]);
    expect(cluster.logged('JOB_RESUMED')).toHaveLength(1);
  });

  it('logs the first tick that it skips, also if no replica was up for it', async () => {
    const { jobs } = await cluster.boot(report(EACH_MINUTE));
    await jobs.pause('report', { reason: 'bank down' });
    await until('03-01T06:02:30');
    await jobs.resume('report');
    await jobs.pause('report', { reason: 'audit' });
    await until('03-01T06:04:30');
    await cluster.restartAt('03-01T06:06:10', report(EACH_MINUTE));
    expect(cluster.logged('RUN_PAUSED')).toEqual([
      expect.stringMatching(/"report".+T06:00:00.+bank down/),
      expect.stringMatching(/T06:03:00.+audit/),
      expect.stringMatching(/T06:05:00.+audit/),
    ]);
  });

  it('outlasts a deploy with a new schedule, and stays in its namespace', async () => {
    await (await cluster.boot(report(DAILY))).jobs.pause('report');
    await cluster.restartAt('03-01T06:00:30', report(EACH_MINUTE));
    await cluster.boot(report('2 6 * * *'), { namespace: 'other' });
    await until('03-01T06:03:30');
    expect(cluster.runs).toEqual(['03-01T06:02']);
  });

  it.each([{}, { onBusy: 'skip' }, { waitMs: 1_000 }] as const)(
    'skips the ticks behind a run that outlasts it, with %j',
    async (lock) => {
      const work = () => cluster.runs.length === 1 && sleep(105.5 * MINUTE);
      const app = await cluster.boot(
        report(EACH_MINUTE, { work, lock: { ...lock, ttlMs: 10 * MINUTE, maxHoldMs: 2 * HOUR } }),
      );
      await until('03-01T06:00:30');
      await app.jobs.pause('report');
      await until('03-01T07:45:10');
      await app.jobs.resume('report');
      await until('03-01T07:45:50');
      expect([cluster.runs, await unresolved(app), cluster.logged('RUN_MISSED')]).toEqual([
        ['03-01T06:00'],
        [],
        [],
      ]);
      await settled(app.jobs.repeat('report', utc('03-01T07:44')));
      expect(cluster.runs).toHaveLength(2);
    },
  );

  it.each([{}, { catchUpMs: HOUR }])('skips a tick for which no replica was up, with %j', async (lock) => {
    await (await cluster.boot(report(DAILY, { lock }))).jobs.pause('report');
    await advance(2_000);
    const script = await cluster.restartAt('03-01T06:05', report(DAILY), { script: true });
    await script.jobs.resume('report');
    expect(await unresolved(script)).toEqual([]);
    const app = await cluster.restartAt('03-01T06:10', report(DAILY, { lock, work: fail }));
    expect([cluster.runs, await unresolved(app), cluster.logged('RUN_MISSED')]).toEqual([[], [], []]);
    await expect(settled(app.jobs.repeat('report', TICK))).rejects.toThrow('no paper');
    expect(await unresolved(app)).toEqual(['failed']);
  });

  it('lists a killed run, and neither takes it over nor uses up its recoveries', async () => {
    const lock = { onCrash: 'rerun' } as const;
    let app = await cluster.boot(report(DAILY, { lock, work: () => sleep(HOUR) }));
    await cluster.boot(report(DAILY, { lock }));
    await until('03-01T06:00:01');
    await app.jobs.pause('report');
    await cluster.stop([app]);
    cluster.log.length = 0;
    await advance(MINUTE);
    for (let boot = 2; boot <= 8; boot += 1)
      app = await cluster.restartAt(`03-01T06:0${boot}`, report(DAILY, { lock }));
    expect([cluster.runs.length, await unresolved(app)]).toEqual([1, ['missed']]);
    expect([cluster.logged('RUN_INTERRUPTED'), cluster.logged('RUN_MISSED')]).toEqual([[], []]);
    await app.jobs.resume('report');
    expect(await lastState(await cluster.restartAt('03-01T06:10', report(DAILY, { lock })))).toBe('done');
  });

  it('leaves no interrupted run if a replica is killed while it skips a tick', async () => {
    const lock = { onCrash: 'rerun' } as const;
    const app = await cluster.boot(report(DAILY, { lock }));
    await app.jobs.pause('report');
    // The tick waits for this lock, as for that of a replica that was killed before.
    await cluster.store.tryAcquire({ key: 'shop:report', ownerId: 'a'.repeat(32), ttlMs: MINUTE }, 1_000);
    await until('03-01T06:00:01');
    const outages = [
      jest.spyOn(cluster.store, 'tryAcquire').mockImplementation(fail),
      jest.spyOn(cluster.store.board!, 'readNote').mockImplementation(fail),
    ];
    await cluster.stop();
    for (const outage of outages) outage.mockRestore();
    const next = await cluster.restartAt('03-01T06:05', report(DAILY, { lock }));
    expect([cluster.runs, await unresolved(next), (await next.jobs.history('report')).runs]).toEqual([
      [],
      [],
      [],
    ]);
  });

  it('skips a tick that has waited for the lock of its job since before it', async () => {
    const app = await cluster.boot(report(DAILY));
    await until('03-01T05:59:59');
    await cluster.store.tryAcquire({ key: 'shop:report', ownerId: 'a'.repeat(32), ttlMs: 3_000 }, 1_000);
    await until('03-01T06:00:01');
    await app.jobs.pause('report');
    await until('03-01T06:01');
    expect(cluster.runs).toEqual([]);
  });

  it('makes a tick wait while it cannot be read', async () => {
    await cluster.boot(report(DAILY));
    const outage = jest.spyOn(cluster.store.board!, 'readNote').mockImplementation(fail);
    await advance(MINUTE);
    expect(cluster.runs).toEqual([]);
    outage.mockRestore();
    await advance(MINUTE);
    expect(cluster.runs).toEqual(['03-01T06:00']);
  });

  it('leaves a tick that can be repeated days later, without a confirmation', async () => {
    await (await cluster.boot(Billing)).jobs.pause('billing');
    await advance(MINUTE);
    const { jobs } = await cluster.restartAt('03-05T05:00', Billing);
    expect(bills).toEqual([]);
    await settled(jobs.repeat('billing', TICK));
    expect(bills).toEqual(['a', 'b']);
  });

  it('stores no result for a job that is itself idempotent, and lets a direct call run', async () => {
    class Reports {
      @Cron(DAILY, { timeZone: 'UTC' })
      @Idempotent('report', { perTick: true })
      @Locked('report')
      async write() {
        cluster.runs.push('write');
      }

      @Interval(10_000)
      @Locked('sync')
      async sync() {
        cluster.runs.push('sync');
      }
    }
    const app = await cluster.boot(Reports);
    await Promise.all(['report', 'sync'].map((name) => app.jobs.pause(name)));
    await advance(MINUTE);
    await app.get(Reports).sync();
    await settled(app.jobs.runNow('report'));
    expect(cluster.runs).toEqual(['sync', 'write']);
  });

  it('of a dynamic job stops neither other tenants, nor a job with its name as the key', async () => {
    const { jobs, scheduler } = await cluster.boot(report(DAILY, { lock: { tenant: null } }), {
      tenant: () => undefined,
    });
    for (const tenant of [null, 'acme', 'other']) {
      const onTick = jobs.oncePerTick('report', () => cluster.runs.push(String(tenant)), { tenant });
      scheduler.addCronJob(String(tenant), new CronJob(DAILY, onTick, null, true, 'UTC'));
    }
    for (const name of ['report', 'report (acme)']) await jobs.pause(name);
    await advance(MINUTE);
    expect(cluster.runs.sort()).toEqual(['03-01T06:00', 'other']);
  });

  it.each([
    ['typo', {}, 'No job is named'],
    ['report', 'bank down', 'Write pause(name, { reason })'],
    ['report', { reason: 7 }, 'must be a string'],
    ['report', { reason: 'x'.repeat(201) }, 'at most 200'],
  ])('rejects bad input %#', async (name, options, message) => {
    const { jobs } = await cluster.boot(report(DAILY));
    await expect(jobs.pause(name, options as object)).rejects.toThrow(message);
    expect((await jobs.list())[0]).not.toHaveProperty('paused');
  });
});

describe('runNow()', () => {
  it('asks before it runs a succeeded tick, and then bills only new customers', async () => {
    const app = await cluster.boot(Billing);
    await advance(MINUTE);
    customers.push('c');
    await expect(app.jobs.runNow('billing')).rejects.toThrow(
      /has succeeded.*everything outside perTick calls runs again/,
    );
    await settled(app.jobs.runNow('billing', { confirmed: true }));
    customers.push('failing');
    await expect(settled(app.jobs.runNow('billing', { confirmed: true }))).rejects.toThrow('no paper');
    expect([bills, await lastState(app)]).toEqual([['a', 'b', 'c'], 'done']);
  });

  it('asks the second of two concurrent callers', async () => {
    const { jobs } = await cluster.boot(Billing);
    await jobs.pause('billing');
    await advance(MINUTE);
    const results = await settled(Promise.all([1, 2].map(() => jobs.runNow('billing').catch(String))));
    expect([results, cluster.runs.length]).toEqual([
      [undefined, expect.stringContaining('confirmed: true')],
      1,
    ]);
  });

  it('asks for an unrecorded or handled tick, and rejects a running one', async () => {
    customers.push('failing');
    const { jobs } = await cluster.boot(Billing);
    await expect(jobs.runNow('billing')).rejects.toThrow(/not recorded.*confirmed: true/);
    await until('03-01T06:00:01');
    await expect(jobs.runNow('billing', { confirmed: true })).rejects.toThrow('still running');
    await advance(MINUTE);
    await settled(jobs.markHandled('billing', TICK));
    await expect(jobs.runNow('billing')).rejects.toThrow(/handled.*confirmed: true/);
    expect(cluster.runs).toHaveLength(1);
  });
});
