import { Cron } from '@nestjs/schedule';
import { CronTime } from 'cron';
import { Locked } from 'nestjs-distributed-lock';

import {
  advance,
  cluster,
  DAILY,
  fail,
  MINUTE,
  MONTHLY,
  report,
  settled,
  short,
  sleep,
  TICK,
  until,
  useJobCluster,
  utc,
  type JobReplica,
} from './job-cluster.js';

useJobCluster();

const failsFirst =
  (times = 1) =>
  () =>
    cluster.runs.length <= times && sleep(1_500).then(fail);
const unresolved = async ({ jobs }: JobReplica) =>
  (await jobs.history('report')).unresolvedTicks.map(
    ({ plannedAt, state }) => `${short(plannedAt)} ${state}`,
  );

it('logs job, tick and error in one line, and shows the run on other replicas', async () => {
  await cluster.boot(report(DAILY, { work: failsFirst() }), { name: 'worker-1' });
  await advance(MINUTE);
  const { jobs } = await cluster.boot(report(DAILY));
  expect(cluster.logged('RUN_FAILED')).toEqual([
    expect.stringMatching(/"report.*2026-03-01T06:00.*Error: no paper/),
  ]);
  expect((await jobs.history('report')).runs).toEqual([
    {
      plannedAt: TICK,
      endedAt: expect.any(Date),
      durationMs: 1_500,
      replica: 'worker-1',
      result: 'failed',
      error: 'Error: no paper',
    },
  ]);
  await expect(jobs.history('other')).rejects.toThrow('No job is named');
});

it('shows failures after later successes, until they are repeated, handled or too old', async () => {
  const app = await cluster.boot(report('* * * * *', { work: failsFirst(12) }));
  await until('03-01T06:30:30');
  expect(await unresolved(app)).toHaveLength(12);
  expect((await app.jobs.history('report')).runs.filter(({ error }) => error)).toHaveLength(12);
  await settled(app.jobs.repeat('report', utc('03-01T06:01')));
  await settled(app.jobs.markHandled('report', TICK));
  await expect(app.jobs.repeat('report', TICK)).rejects.toThrow('was marked as handled');
  await expect(app.jobs.markHandled('report', utc('03-01T06:20'))).rejects.toThrow('has succeeded');
  expect([(await unresolved(app)).at(-1), cluster.runs.length]).toEqual(['03-01T06:02 failed', 32]);
  await until('03-01T08:00:30');
  expect([await unresolved(app), (await app.jobs.history('report')).runs.length]).toEqual([[], 10]);
});

it('keeps one history for a job whose key has the planned time, and another for each region', async () => {
  const reportFor = (region: string, work: () => unknown) => {
    class Reports {
      @Cron('* * * * *', { name: 'report' })
      @Locked((plannedAt: Date) => `report:${region}:${plannedAt.getTime()}`)
      async write(plannedAt: Date) {
        if (plannedAt <= TICK) await work();
      }
    }
    return Reports;
  };
  const eu = await cluster.boot(reportFor('eu', fail));
  const us = await cluster.boot(reportFor('us', () => undefined));
  await until('03-01T06:12:30');
  const errorsOf = async ({ jobs }: JobReplica) =>
    (await jobs.history('report')).runs.flatMap(({ error }) => error ?? []);
  expect([await unresolved(eu), await errorsOf(eu), await errorsOf(us)]).toEqual([
    ['03-01T06:00 failed'],
    ['Error: no paper'],
    [],
  ]);
});

it('does not count a handled tick as a success for the ticks before it', async () => {
  const { jobs } = await cluster.boot(report('* * * * *', { work: fail }));
  await until('03-01T06:02:30');
  const left = [];
  for (const time of ['03-01T06:02', '03-01T06:00', '03-01T06:01']) {
    await settled(jobs.markHandled('report', utc(time)));
    left.push((await jobs.list())[0]?.unsuccessfulTicks.length);
  }
  expect(left).toEqual([2, 1, 0]);
});

it('shows a missed tick after later successes', async () => {
  await cluster.boot(report('*/5 * * * *'));
  await advance(2_000);
  const app = await cluster.restartAt('03-01T06:02', report('*/5 * * * *'));
  await until('03-01T07:32');
  expect(await unresolved(app)).toEqual(['03-01T06:00 missed']);
});

it.each([
  ['has no notes', { readNote: undefined }],
  ['fails to write them', { swapNote: fail }],
  ['hangs', { swapNote: () => new Promise(() => undefined) }],
  ['has a damaged one', { readNote: () => Promise.resolve('null') }],
])('finds a recent failure by its markers if the store %s', async (_, board) => {
  Object.assign(cluster.store.board!, board);
  const app = await cluster.boot(report('* * * * *', { work: failsFirst() }));
  await until('03-01T06:02:30');
  expect([await unresolved(app), cluster.runs.length]).toEqual([['03-01T06:00 failed'], 3]);
});

it.each([
  ['a long error', new Error('x'.repeat(100_000)), `Error: ${'x'.repeat(493)}`],
  ['an object without a prototype', Object.create(null), 'a value that has no text'],
  ['a long text of emoji', new Error('😀'.repeat(900)), `Error: ${'😀'.repeat(246)}`],
  ['an object with a message', { message: 'no funds' }, 'no funds'],
  ['an object with a code', { code: 'E_FUNDS', card: '4242' }, 'E_FUNDS'],
  ['a response', { status: 402, card: '4242' }, 'status 402'],
  [
    'a failed fetch',
    new TypeError('fetch failed', { cause: new AggregateError([new Error('refused')]) }),
    'TypeError: fetch failed, caused by AggregateError, caused by Error: refused',
  ],
  [
    'an error that quotes its cause',
    new Error('bank: closed', { cause: new Error('closed') }),
    'Error: bank: closed',
  ],
])('stores a short text for %s', async (_, thrown, error) => {
  const { jobs } = await cluster.boot(report(DAILY, { work: () => Promise.reject(thrown as Error) }));
  await advance(MINUTE);
  expect((await jobs.history('report')).runs).toMatchObject([{ result: 'failed', error }]);
});

it('logs a short text for an interrupted run', async () => {
  const work = () => sleep(MINUTE).then(() => Promise.reject(new Error('x'.repeat(100_000))));
  const renew = cluster.store.renew.bind(cluster.store);
  // Only the tick's lock is lost, so the job's own error is reported.
  jest.spyOn(cluster.store, 'renew').mockImplementation((claims, ms) =>
    renew(
      claims.map((one) => (one.key.includes(' @ ') ? { ...one, ownerId: 'a'.repeat(32) } : one)),
      ms,
    ),
  );
  await cluster.boot(report(DAILY, { work }));
  await advance(2 * MINUTE);
  expect(cluster.logged('RUN_INTERRUPTED').map((line) => / Error: x{493}\. If/.test(line))).toEqual([true]);
});

it('stores no error text under encryption', async () => {
  const writes = jest.spyOn(cluster.store.board!, 'swapNote');
  const encryption = { encrypt: btoa, decrypt: atob };
  const { jobs } = await cluster.boot(report(DAILY, { work: fail }), { idempotency: { encryption } });
  await advance(MINUTE);
  expect((await jobs.history('report')).runs).toMatchObject([{ result: 'failed', error: null }]);
  expect(JSON.stringify(writes.mock.calls)).not.toContain('paper');
});

it.each([DAILY, MONTHLY, '0 6 * * 0'])('lists a job at %s again without a date search', async (time) => {
  const { jobs } = await cluster.boot(report(time));
  await advance(MINUTE);
  const first = await jobs.list();
  await advance(MINUTE);
  const searches = jest.spyOn(CronTime.prototype, 'getNextDateFrom');
  expect([await jobs.list(), searches.mock.calls.length]).toEqual([first, 0]);
});
