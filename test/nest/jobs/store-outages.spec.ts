// What ticks, `pause()`, `resume()` and `runNow()` report when the store fails. test/guarantees/jobs/schedules has the sweep
// of such faults on Redis.
import { Cron, Interval } from '@nestjs/schedule';
import { CronJob } from 'cron';
import { Idempotent, Locked, type LockStore } from 'nestjs-distributed-lock';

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
  type JobReplica,
} from './job-cluster.js';

useJobCluster();

const refused = new Error('connection refused');

/** Makes the store reject the writes of the markers that `isLost` selects. */
function refuseMarkers(isLost: (key: string) => boolean) {
  const tryAcquire = cluster.store.tryAcquire.bind(cluster.store);
  return jest
    .spyOn(cluster.store, 'tryAcquire')
    .mockImplementation((claim, ms) => (isLost(claim.key) ? Promise.reject(refused) : tryAcquire(claim, ms)));
}

/** Makes the store reject the requests for markers and locks, until the returned function is called. */
function beginOutage(): () => void {
  const spies = (['tryAcquire', 'renew', 'release', 'look'] as const).map((name) =>
    jest.spyOn(cluster.store, name).mockRejectedValue(refused),
  );
  return () => spies.forEach((spy) => spy.mockRestore());
}

describe('a marker that cannot be written', () => {
  it('after a successful tick is logged with a code at the shutdown', async () => {
    await cluster.boot(report(DAILY, { work: () => void beginOutage() }));
    await advance(MINUTE);
    await cluster.stop();
    expect(cluster.runs).toHaveLength(1);
    expect(cluster.logged('STORE_UNAVAILABLE')).toContainEqual(
      expect.stringMatching(/has succeeded.+refused/),
    );
  });

  it('after a successful runNow() does not report that nothing ran', async () => {
    const work = () => (cluster.runs.length === 2 ? void beginOutage() : fail());
    const { jobs } = await cluster.boot(report(DAILY, { work }));
    await advance(MINUTE);
    const error = jobs.runNow('report').catch((thrown: unknown) => thrown);
    await advance(MINUTE);
    await cluster.stop();
    expect(await error).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'unknown', cause: refused });
    expect(cluster.runs).toHaveLength(2);
  });

  it('before runNow() has started the job reports that nothing ran', async () => {
    const { jobs } = await cluster.boot(report(DAILY));
    await jobs.pause('report');
    await advance(MINUTE);
    refuseMarkers((key) => key.endsWith(' repeat 1'));
    await expect(settled(jobs.runNow('report'))).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
      cause: refused,
    });
    expect(cluster.runs).toEqual([]);
  });
});

describe("a job with onBusy: 'skip' whose first request for its lock fails", () => {
  /** The failed request reaches the store just before the next one, and so after its own release. */
  function delayFirstRequest() {
    const tryAcquire = cluster.store.tryAcquire.bind(cluster.store);
    const claims: Parameters<LockStore['tryAcquire']>[0][] = [];
    jest.spyOn(cluster.store, 'tryAcquire').mockImplementation(async (claim, ms) => {
      const count = claim.key === 'shop:report' ? claims.push(claim) : 0;
      if (count === 1) throw refused;
      if (count === 2) await tryAcquire(claims[0]!, ms);
      return tryAcquire(claim, ms);
    });
  }

  it('does not take its own late grant for a previous run', async () => {
    const app = await cluster.boot(report(DAILY, { lock: { onBusy: 'skip' } }));
    delayFirstRequest();
    await advance(MINUTE);
    expect([cluster.runs.length, await lastState(app)]).toEqual([1, 'done']);
  });

  it('still drops its tick, and does not list it, if another owner has the lock', async () => {
    await cluster.store.tryAcquire({ key: 'shop:report', ownerId: 'a'.repeat(32), ttlMs: HOUR }, 1_000);
    const app = await cluster.boot(report(DAILY, { lock: { onBusy: 'skip' } }));
    delayFirstRequest();
    await advance(MINUTE);
    const { unresolvedTicks } = await app.jobs.history('report');
    expect([cluster.runs, await lastState(app), unresolvedTicks]).toEqual([[], 'ended', []]);
  });
});

describe.each(['pause', 'resume'] as const)('a failed %s()', (action) => {
  const board = () => cluster.store.board as Required<NonNullable<LockStore['board']>>;
  const isChanged = async ({ jobs }: JobReplica) =>
    Boolean((await jobs.list())[0]?.paused) === (action === 'pause');

  async function boot() {
    const app = await cluster.boot(report(DAILY));
    if (action === 'resume') await app.jobs.pause('report');
    await advance(2_000);
    return app;
  }

  it('writes nothing if its read arrives after the timeout', async () => {
    const app = await boot();
    const { readNote } = board();
    jest
      .spyOn(board(), 'readNote')
      .mockImplementationOnce((...args) => sleep(6_000).then(() => readNote(...args)));
    await expect(settled(app.jobs[action]('report'))).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
    });
    await advance(MINUTE);
    expect(await isChanged(app)).toBe(false);
  });

  it.each([
    ['is lost', () => Promise.reject(refused)],
    ['is late', () => sleep(6_000).then(() => true)],
  ])('has an unknown outcome if the response to its write %s', async (_, respond) => {
    const app = await boot();
    const { swapNote } = board();
    jest.spyOn(board(), 'swapNote').mockImplementationOnce((...args) => swapNote(...args).then(respond));
    await expect(settled(app.jobs[action]('report'))).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'unknown',
      message: expect.stringContaining('list()'),
    });
    expect(await isChanged(app)).toBe(true);
  });
});

describe("a replica that loses a tick's lock while it waits for the job's lock", () => {
  class Hourly {
    @Interval(HOUR)
    @Locked('report')
    async write() {
      cluster.runs.push('interval');
    }
  }
  class Billing {
    @Cron(DAILY, { timeZone: 'UTC' })
    @Idempotent('report', { perTick: true, onCrash: 'reject' })
    @Locked('report')
    async write() {
      cluster.runs.push('idempotent');
    }
  }

  /** Its store confirms no renewal, and keeps the job's lock busy for it, until `heal()`. */
  function cutOffStore() {
    const { store } = cluster;
    let isCutOff = true;
    const faults: Partial<LockStore> = {
      renew: (claims, ms) => (isCutOff ? Promise.reject(refused) : store.renew(claims, ms)),
      tryAcquire: async (claim, ms) =>
        isCutOff && /:report(?: \(job\))?$/.test(claim.key)
          ? { kind: 'busy', retryAfterMs: 1_000 }
          : store.tryAcquire(claim, ms),
    };
    const get = (_: LockStore, name: keyof LockStore) => {
      const member = faults[name] ?? store[name];
      return typeof member === 'function' ? member.bind(store) : member;
    };
    return { store: new Proxy<LockStore>(store, { get }), heal: () => void (isCutOff = false) };
  }

  async function bootDynamic(options = {}) {
    const app = await cluster.boot([], options);
    const onTick = app.jobs.oncePerTick('report', () => cluster.runs.push('dynamic'));
    app.scheduler.addCronJob('report', new CronJob(DAILY, onTick, null, true, 'UTC'));
    return app;
  }
  const bootCron = (options = {}) => cluster.boot(report(DAILY), options);

  it.each([
    ['a method', bootCron],
    ['a dynamic job', bootDynamic],
  ])('does not start the tick of %s that another replica has finished', async (_, boot) => {
    const { store, heal } = cutOffStore();
    const app = await boot({ store });
    await until('03-01T06:00:01');
    await boot();
    await advance(MINUTE);
    expect(cluster.runs).toHaveLength(1);
    heal();
    await advance(MINUTE);
    expect([cluster.runs.length, await lastState(app)]).toEqual([1, 'done']);
  });

  it.each([
    ['a method', bootCron, 0],
    ['a dynamic job', bootDynamic, 0],
    ['an interval', (options: object) => cluster.boot(Hourly, options), HOUR],
    ['an idempotent method', (options: object) => cluster.boot(Billing, options), 0],
  ])('still runs the tick of %s if it is alone', async (_, boot, delayMs) => {
    const { store, heal } = cutOffStore();
    const { jobs } = await boot({ store });
    await advance(delayMs + MINUTE);
    heal();
    await advance(MINUTE);
    const { runs, unresolvedTicks } = await jobs.history('report');
    expect([cluster.runs.length, runs.map(({ result }) => result), unresolvedTicks]).toEqual([
      1,
      ['succeeded'],
      [],
    ]);
    expect(cluster.logged('RUN_INTERRUPTED')).toEqual([]);
  });

  it('does not start a repeat that another replica has finished', async () => {
    const Reports = report(DAILY, { work: () => cluster.runs.length === 1 && fail() });
    const other = await cluster.boot(Reports);
    await advance(MINUTE);
    const { store, heal } = cutOffStore();
    const { jobs } = await cluster.boot(Reports, { store });
    const error = jobs.repeat('report', TICK).catch((thrown: unknown) => thrown);
    await advance(MINUTE);
    await settled(other.jobs.repeat('report', TICK));
    heal();
    expect(await settled(error)).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' });
    expect(cluster.runs).toHaveLength(2);
  });
});
