import { Inject } from '@nestjs/common';
import { Cron, Interval } from '@nestjs/schedule';
import { Idempotent, Locked, LockService } from 'nestjs-distributed-lock';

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
  sleep,
  TICK,
  until,
  useJobCluster,
  utc,
  type JobReplica,
} from './job-cluster.js';

const CUSTOMERS = ['a', 'b', 'c', 'd', 'e', 'f'];
const CALL_MS = 3_000;
/** The jobs here are safe to repeat. interrupted-ticks.spec.ts covers the default. */
const lock = { onCrash: 'rerun' } as const;
let bills: string[];
let caught: string[];
let failing: string[];
let hasCalls: boolean;
let stopAtEnd: () => Promise<unknown>;

useJobCluster();
beforeEach(() => {
  [bills, caught, failing, hasCalls] = [[], [], [], true];
});

/** The loop of the manual. */
class Billing {
  constructor(@Inject(LockService) private readonly locks: LockService) {}

  @Cron(DAILY, { timeZone: 'UTC' })
  @Locked('billing', lock)
  async run() {
    if (failing.includes('start')) await fail();
    if (!hasCalls) return;
    const errors: unknown[] = [];
    for (const id of CUSTOMERS) {
      this.locks.shutdownSignal.throwIfAborted();
      try {
        await this.bill(id);
      } catch (error) {
        caught.push(id);
        errors.push(error);
      }
    }
    if (failing.includes('end')) await stopAtEnd();
    if (errors.length > 0) throw new AggregateError(errors);
  }

  @Idempotent('bill:<id>', { perTick: true })
  async bill(id: string) {
    if (failing.includes(id)) await fail();
    bills.push(id);
    await sleep(CALL_MS);
  }
}

async function loseLocks() {
  const renewals = jest.spyOn(cluster.store, 'renew').mockRejectedValue(new Error('connection refused'));
  await sleep(17_000);
  renewals.mockRestore();
}

async function historyOf({ jobs }: JobReplica, name = 'report') {
  const { runs, unresolvedTicks } = await jobs.history(name);
  return { runs: runs.map(({ result }) => result), unresolved: unresolvedTicks.map(({ state }) => state) };
}

describe('a tick that has lost its lock', () => {
  it('is recovered by the only replica, if its job has thrown', async () => {
    const work = () => cluster.runs.length === 1 && loseLocks().then(fail);
    const app = await cluster.boot(report(DAILY, { work, lock }));
    await advance(2 * MINUTE);
    expect(await historyOf(app)).toEqual({ runs: ['succeeded', 'interrupted'], unresolved: [] });
    expect(cluster.logged('RUN_INTERRUPTED')).toEqual([expect.stringContaining('ttlMs')]);
  });

  it('is listed if that recovery loses its lock too', async () => {
    const app = await cluster.boot(report(DAILY, { work: () => loseLocks().then(fail), lock }));
    await advance(5 * MINUTE);
    expect(await historyOf(app)).toEqual({ runs: ['interrupted', 'interrupted'], unresolved: ['missed'] });
  });

  it('is listed if its job has returned, because the work may be complete', async () => {
    const work = () =>
      app
        .get(LockService)
        .withLock('other', {}, () => 1)
        .then(loseLocks);
    const app: JobReplica = await cluster.boot(report(DAILY, { work, lock }));
    await advance(2 * MINUTE);
    expect(await historyOf(app)).toEqual({ runs: ['interrupted'], unresolved: ['missed'] });
  });

  it('notes its interruption after the failure of its takeover, if its job ends later', async () => {
    const work = async () => {
      if (cluster.runs.length === 1) await loseLocks().then(() => sleep(MINUTE));
      await fail();
    };
    const app = await cluster.boot(report(DAILY, { work, lock }));
    await cluster.boot(report(DAILY, { work, lock }));
    await advance(3 * MINUTE);
    expect(await historyOf(app)).toEqual({ runs: ['interrupted', 'failed'], unresolved: ['failed'] });
  });

  it('is listed if onBusy drops its takeover', async () => {
    await cluster.mark('report (report)', 'begun');
    await cluster.store.tryAcquire({ key: 'shop:report', ownerId: 'a'.repeat(32), ttlMs: MINUTE }, 1_000);
    const app = await cluster.boot(report(DAILY, { lock: { ...lock, onBusy: 'skip' } }));
    await advance(2 * MINUTE);
    expect(await historyOf(app)).toEqual({ runs: [], unresolved: ['missed'] });
    expect(cluster.logged('RUN_MISSED')).toHaveLength(1);
  });

  it('is listed if a stale holder marks it as skipped', async () => {
    await cluster.mark('report (report)', 'begun');
    const app = await cluster.boot(report(DAILY, { work: () => loseLocks().then(fail), lock }));
    await until('03-01T06:00:01');
    for (const marker of ['done', 'ended']) await cluster.mark('report (report)', marker);
    await advance(2 * MINUTE);
    expect(await historyOf(app)).toEqual({ runs: ['interrupted'], unresolved: ['failed'] });
  });

  it.each([
    [20, 'missed'],
    [95, 'unknown'],
  ])('of an interval is still listed after %i later ticks', async (ticks, state) => {
    let runs = 0;
    class Reports {
      @Interval(MINUTE)
      @Locked('report', lock)
      async write() {
        if ((runs += 1) === 1) await loseLocks().then(fail);
      }
    }
    const app = await cluster.boot(Reports);
    await advance(ticks * MINUTE);
    expect((await app.jobs.history('report')).unresolvedTicks).toEqual([{ plannedAt: TICK, state }]);
    await settled(app.jobs.repeat('report', TICK, { confirmed: state === 'unknown' }));
    expect((await historyOf(app)).unresolved).toEqual([]);
  });
});

it('a replica that boots just after a tick takes it over from a slower replica', async () => {
  await cluster.restartAt('03-01T06:00:01', report(DAILY));
  await cluster.mark('report (report)', 'due');
  await advance(2 * MINUTE);
  expect(cluster.runs).toEqual(['03-01T06:00']);
});

it('a failure is listed if the store fails between done and the result', async () => {
  const tryAcquire = cluster.store.tryAcquire.bind(cluster.store);
  const outage = jest
    .spyOn(cluster.store, 'tryAcquire')
    .mockImplementation((claim, ms) => (claim.key.endsWith(' failed') ? fail() : tryAcquire(claim, ms)));
  await cluster.boot(report(DAILY, { work: fail, lock }));
  await advance(15_000);
  // A script only reads. The next replica writes the missing result.
  expect(await lastState(await cluster.restartAt('03-01T06:05', report(DAILY), { script: true }))).toBe(
    'failed',
  );
  outage.mockRestore();
  expect(await lastState(await cluster.restartAt('03-02T05:55', report(DAILY)))).toBe('failed');
});

it.each([1, 2])('a takeover that exits after %i writes of its success does not run again', async (writes) => {
  await cluster.mark('report (report)', 'due');
  await cluster.mark('report (report)', 'begun');
  const tryAcquire = cluster.store.tryAcquire.bind(cluster.store);
  let left = Infinity;
  const outage = jest
    .spyOn(cluster.store, 'tryAcquire')
    .mockImplementation((claim, ms) => ((left -= 1) < 0 ? fail() : tryAcquire(claim, ms)));
  await cluster.boot(report(DAILY, { work: () => (left = writes) }));
  await advance(15_000);
  await cluster.stop();
  await advance(MINUTE);
  outage.mockRestore();
  const app = await cluster.restartAt('03-01T06:05', report(DAILY));
  await expect(settled(app.jobs.repeat('report', TICK))).rejects.toThrow('has succeeded');
  expect([await lastState(app), cluster.runs.length]).toEqual(['done', 1]);
});

it.each([
  [100, 'LOCK_CONFIG_INVALID'],
  [MINUTE, 'LOCK_TIMEOUT'],
])('the loser of two repeats of %i ms gets %s, and logs no error', async (ms, code) => {
  const work = () => (cluster.runs.length === 1 ? fail() : sleep(ms));
  const { jobs } = await cluster.boot(report(DAILY, { work }));
  await advance(MINUTE);
  cluster.log.length = 0;
  const results = await settled(Promise.allSettled([1, 2].map(() => jobs.repeat('report', TICK))));
  expect(results).toMatchObject([{ status: 'fulfilled' }, { reason: { code } }]);
  expect([cluster.runs.length, cluster.log.filter((line) => line.includes('Error'))]).toEqual([2, []]);
});

it('a success is stored after an outage of ten minutes', async () => {
  const work = () => {
    const outage = (['renew', 'tryAcquire'] as const).map((name) =>
      jest.spyOn(cluster.store, name).mockImplementation(fail),
    );
    setTimeout(() => outage.forEach((one) => one.mockRestore()), 10 * MINUTE);
  };
  const app = await cluster.boot(report(DAILY, { work }));
  await advance(11 * MINUTE);
  expect([await lastState(app), cluster.runs.length]).toEqual(['done', 1]);
});

describe('at a deploy', () => {
  it.each(['another replica', 'the next boot'])(
    'a loop stops between two calls, and %s finishes it',
    async (who) => {
      const old = await cluster.boot(Billing);
      await until('03-01T06:00:01');
      if (who === 'another replica') await cluster.boot(Billing);
      await cluster.stop([old]);
      const [app = await cluster.boot(Billing)] = cluster.replicas;
      await advance(MINUTE);
      expect([bills, caught]).toEqual([CUSTOMERS, []]);
      expect(await historyOf(app, 'billing')).toEqual({ runs: ['succeeded', 'interrupted'], unresolved: [] });
      expect(old.get(LockService).shutdownSignal.aborted).toBe(true);
      expect(cluster.logged('RUN_INTERRUPTED')).toEqual([expect.not.stringContaining('ttlMs')]);
    },
  );

  it.each([
    ['returns', 'succeeded', () => undefined],
    [
      'throws an error that the signal has caused',
      'interrupted',
      (cause: unknown) => Promise.reject(new Error('aborted', { cause })),
    ],
    ['throws another error', 'failed', fail],
  ])('a job that %s is noted as %s', async (_, result, end) => {
    const work = () => sleep(CALL_MS).then(() => end(app.get(LockService).shutdownSignal.reason));
    const app: JobReplica = await cluster.boot(report(DAILY, { work }));
    await until('03-01T06:00:01');
    const script = await cluster.restartAt('03-01T06:05', report(DAILY), { script: true });
    expect((await historyOf(script)).runs).toEqual([result]);
  });

  it('a repeat that stops between two calls stays listed, and needs no confirmation days later', async () => {
    failing = CUSTOMERS;
    const old = await cluster.boot(Billing);
    await advance(MINUTE);
    failing = [];
    const repeat = old.jobs.repeat('billing', TICK).catch(String);
    await advance(1_000);
    const app = await cluster.restartAt('03-03T05:00', Billing);
    expect(await repeat).toContain('A shutdown has interrupted');
    expect([bills, (await historyOf(app, 'billing')).runs]).toEqual([['a'], ['interrupted', 'failed']]);
    await settled(app.jobs.repeat('billing', TICK));
    expect(bills).toEqual(CUSTOMERS);
  });

  it('a repeat that outlasts the grace period is logged, and is in the history once it is over', async () => {
    const work = () => (cluster.runs.length === 1 ? fail() : sleep(DAY));
    const [old, app] = [
      await cluster.boot(report(DAILY, { work })),
      await cluster.boot(report(DAILY, { work })),
    ];
    await advance(MINUTE);
    old.jobs.repeat('report', TICK).catch(() => undefined);
    await advance(1_000);
    expect(await historyOf(app)).toEqual({ runs: ['failed'], unresolved: [] });
    await cluster.stop([old]);
    await advance(MINUTE);
    expect(await historyOf(app)).toEqual({ runs: ['interrupted', 'failed'], unresolved: ['failed'] });
    expect(cluster.logged('RUN_INTERRUPTED')).toHaveLength(1);
    await settled(app.jobs.markHandled('report', TICK));
    expect((await historyOf(app)).runs).toEqual(['handled', 'interrupted', 'failed']);
  });
});

describe('a late repeat of a tick that another release may have run', () => {
  async function failAndWait() {
    await cluster.mark(`billing (${DAILY})`, 'due');
    failing = ['c'];
    await cluster.boot(Billing);
    await advance(MINUTE);
    [failing, caught] = [[], []];
    return cluster.restartAt('03-03T09:00', Billing);
  }

  it('replays the calls that have a record, and runs the one that has failed', async () => {
    await settled((await failAndWait()).jobs.repeat('billing', TICK));
    expect([bills.sort(), caught]).toEqual([CUSTOMERS, []]);
  });

  it('asks if a record is about to expire', async () => {
    const { jobs } = await failAndWait();
    const read = cluster.records.read.bind(cluster.records);
    jest
      .spyOn(cluster.records, 'read')
      .mockImplementation(async (...args) => ({ ...(await read(...args))!, expiresInMs: HOUR }));
    await expect(settled(jobs.repeat('billing', TICK))).rejects.toThrow(/"bill:a@.*confirmed: true/);
  });

  it('does not ask if the job no longer makes perTick calls', async () => {
    await cluster.boot(Billing);
    await advance(MINUTE);
    hasCalls = false;
    await cluster.restartAt('03-02T09:00', Billing);
    await cluster.restartAt('03-03T05:59:58', Billing);
    const { jobs } = await cluster.restartAt('03-03T09:00', Billing);
    await settled(jobs.repeat('billing', utc('03-02T06:00')));
    expect((await jobs.history('billing')).unresolvedTicks).toEqual([]);
  });

  it.each([
    ['has noted its end', () => loseLocks().then(fail)],
    ['has left no result', () => sleep(10 * DAY)],
  ])('does not ask if an interrupted run has all its records, and %s', async (_, stop) => {
    [failing, stopAtEnd] = [['end'], stop];
    await cluster.boot(Billing);
    await advance(3 * MINUTE);
    await cluster.mark(`billing (${DAILY})`, 'missed', 8 * DAY);
    failing = [];
    await cluster.restartAt('03-02T05:59:58', Billing);
    await advance(MINUTE);
    const { jobs } = await cluster.restartAt('03-02T09:00', Billing);
    await settled(jobs.repeat('billing', TICK));
    expect([bills, caught]).toEqual([[...CUSTOMERS, ...CUSTOMERS], []]);
  });

  it('does not ask before the job starts, if no record can have expired yet', async () => {
    await cluster.boot(Billing);
    await advance(MINUTE);
    [failing, bills] = [['start'], []];
    await cluster.restartAt('03-02T05:59:58', Billing);
    failing = [];
    const { jobs } = await cluster.restartAt('03-02T09:00', Billing);
    await settled(jobs.repeat('billing', utc('03-02T06:00')));
    expect([bills, caught]).toEqual([CUSTOMERS, []]);
  });

  it('asks before the job starts, if its run has left no records', async () => {
    await cluster.boot(Billing);
    await advance(MINUTE);
    [failing, bills] = [['start'], []];
    await cluster.restartAt('03-02T05:59:58', Billing);
    failing = [];
    const { jobs } = await cluster.restartAt('03-04T09:00', Billing);
    const tick = utc('03-02T06:00');
    await expect(settled(jobs.repeat('billing', tick))).rejects.toThrow('confirmed: true');
    await settled(jobs.repeat('billing', tick, { confirmed: true }));
    expect([bills, caught]).toEqual([CUSTOMERS, []]);
  });
});
