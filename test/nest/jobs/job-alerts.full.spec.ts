// Runs broken and healthy jobs, scrapes their replicas, and passes the samples through the published rules in promtool.
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import type { Provider } from '@nestjs/common';
import type { DistributedLockOptions } from 'nestjs-distributed-lock';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { locate } from '../../support/servers/binaries.mjs';
import { describeWithServers } from '../../support/servers/index.js';
import {
  advance,
  cluster,
  DAILY,
  fail,
  HOUR,
  MINUTE,
  MONTHLY,
  report,
  settled,
  sleep,
  TICK,
  until,
  useJobCluster,
  type JobReplica,
} from './job-cluster.js';

const STEP_MINUTES = 4;
const OFTEN = '*/5 * * * *';
const WEEKLY = '0 6 * * 0';
/** Few renewals keep hours of simulated time cheap. */
const ttlMs = 10 * MINUTE;

let targets: Map<JobReplica, string>;
let samples: Map<string, string[]>;
let scrapes: number;
/** True if Prometheus keeps scraping a stopped replica, as with a static list of targets. */
let keepsTargets: boolean;

async function boot(jobs: Provider | Provider[], scrapeJob = 'workers', options?: DistributedLockOptions) {
  const replica = await cluster.boot(jobs, options);
  targets.set(replica, `job="${scrapeJob}",instance="${targets.size}"`);
  await advance(2_000);
  return replica;
}

async function scrapeFor(minutes: number) {
  const add = (series: string, value: string) => {
    samples.set(series, Object.assign(samples.get(series) ?? [], { [scrapes]: value }));
  };
  for (let passed = 0; passed < minutes; passed += STEP_MINUTES, scrapes += 1) {
    for (const [replica, target] of targets) {
      const isUp = cluster.replicas.has(replica);
      if (isUp || keepsTargets) add(`up{${target}}`, isUp ? '1' : '0');
      const text = isUp ? await replica.registry.metrics() : '';
      for (const [, name, labels = '', value] of text.matchAll(
        /^(\w+)(?<!duration_seconds_bucket)(?:\{(.*)\})? (\S+)$/gm,
      ))
        add(`${name}{${target},${labels}}`, value!);
    }
    await advance(STEP_MINUTES * MINUTE);
  }
}

/** Fails unless exactly these alerts have fired at some time. */
function expectAlerts(alerts: readonly string[]) {
  const minutes = (scrapes - 1) * STEP_MINUTES;
  const test = {
    interval: `${STEP_MINUTES}m`,
    input_series: [...samples].map(([series, values]) => ({
      series,
      values: Array.from(values, (one) => one ?? '_').join(' '),
    })),
    promql_expr_test: [
      {
        expr: `max by (alertname, scheduled_job) (max_over_time(ALERTS{alertstate="firing"}[1d]))`,
        eval_time: `${minutes}m`,
        exp_samples: alerts.map((name) => ({
          labels: `{alertname="${name}"${name.startsWith('Job') ? ',scheduled_job="report"' : ''}}`,
          value: 1,
        })),
      },
    ],
  };
  const folder = mkdtempSync(join(tmpdir(), 'job-alerts-'));
  const file = join(folder, 'test.json');
  writeFileSync(
    file,
    JSON.stringify({
      rule_files: [join(REPOSITORY, 'docs/public/alerts.yml')],
      evaluation_interval: test.interval,
      tests: [test],
    }),
  );
  const { status, stderr } = spawnSync(
    join(locate('prometheus')!.folder, 'promtool'),
    ['test', 'rules', file],
    { encoding: 'utf8' },
  );
  rmSync(folder, { recursive: true });
  expect({ status, stderr }).toEqual({ status: 0, stderr: '' });
}

async function redeploy(before: Provider | Provider[], after: Provider | Provider[]) {
  await boot(before);
  await scrapeFor(8);
  await cluster.stop();
  await boot(after);
}

async function downUntil(time: string, before: Provider, after = before) {
  await boot(before);
  await cluster.stop();
  await until(time);
  return boot(after);
}

async function killWorkers(apiScrapeJob?: string) {
  const worker = await boot(report(MONTHLY));
  if (apiScrapeJob) await boot(report(MONTHLY, { cron: { disabled: true } }), apiScrapeJob);
  await scrapeFor(8);
  await cluster.stop([worker]);
}

const slow = () => sleep(17 * MINUTE);
const slowFailure = () => slow().then(fail);
const SKIPS = { lock: { ttlMs, onBusy: 'skip' } } as const;
const WAITS = { lock: { ttlMs }, cron: { waitForCompletion: true } };
const FAILING = ['JobNotSucceeding'];
const MISSED = [...FAILING, 'ScheduledRunMissed'];
const DEAD = ['JobHasNoReplica'];

const CASES: [string, string[], () => Promise<unknown>][] = [
  ['fails', FAILING, () => boot(report(DAILY, { work: fail }))],
  ['fails, and skips ticks with onBusy', FAILING, () => boot(report(OFTEN, { ...SKIPS, work: slowFailure }))],
  [
    'fails, and skips ticks with waitForCompletion',
    FAILING,
    () => boot(report(OFTEN, { ...WAITS, work: slowFailure })),
  ],
  ['hangs', FAILING, () => boot(report(DAILY, { lock: { ttlMs }, work: () => sleep(9 * HOUR) }))],
  [
    'hangs without a limit',
    ['LockHeldTooLong'],
    () => boot(report(DAILY, { lock: { ttlMs, maxHoldMs: Infinity }, work: () => sleep(9 * HOUR) })),
  ],
  [
    'fails among 100 others',
    FAILING,
    async () => {
      await boot([
        ...Array.from({ length: 100 }, (_, i) => report(DAILY, { name: `job-${i}` })),
        report(DAILY, { work: fail, name: 'its key', cron: { name: 'report' } }),
      ]);
      await advance(MINUTE);
    },
  ],
  ['misses its first monthly tick', MISSED, () => downUntil('03-01T06:10', report(MONTHLY))],
  [
    'misses a tick, and starts late',
    MISSED,
    () => downUntil('03-01T06:10', report(DAILY), report(DAILY, { cron: { initialDelay: MINUTE } })),
  ],
  ['is monthly, and was down for a weekend', FAILING, () => downUntil('03-03T09:00', report(MONTHLY))],
  ['has lost all replicas', DEAD, () => killWorkers()],
  ['has lost its workers, while the API is up', DEAD, () => killWorkers('api')],
  [
    'has lost its workers, which share a scrape job with the API',
    DEAD,
    () => ((keepsTargets = true), killWorkers('workers')),
  ],
  [
    'has lost its workers, while a script is up',
    DEAD,
    () => boot(report(MONTHLY), 'scripts', { script: true }).then(() => killWorkers()),
  ],

  ['succeeds on two replicas', [], () => boot(report(OFTEN)).then(() => boot(report(OFTEN)))],
  ['skips ticks with onBusy', [], () => boot(report(OFTEN, { ...SKIPS, work: slow }))],
  [
    'skips ticks with waitForCompletion',
    [],
    async () => {
      await boot(report(OFTEN, { ...WAITS, work: slow }));
      await scrapeFor(12);
      await boot(report(OFTEN, { ...WAITS, work: slow }));
    },
  ],
  ['takes 90 minutes', [], () => boot(report(DAILY, { lock: { ttlMs }, work: () => sleep(90 * MINUTE) }))],
  [
    'starts late, and is caught up',
    [],
    () =>
      downUntil(
        '03-01T06:10',
        report(DAILY),
        report(DAILY, { cron: { initialDelay: MINUTE }, lock: { catchUpMs: HOUR } }),
      ),
  ],
  ['is deployed again', [], () => redeploy(report(OFTEN), report(OFTEN))],
  ['is disabled everywhere', [], () => redeploy(report(OFTEN), report(OFTEN, { cron: { disabled: true } }))],
  ['is removed', [], () => redeploy(report(OFTEN), report(DAILY, { name: 'other job' }))],
  [
    'is weekly, and was completed by 0.6',
    [],
    async () => {
      await boot(report(WEEKLY));
      for (const marker of ['due', 'done']) await cluster.mark('report (report)', marker);
      await advance(MINUTE);
      await cluster.stop();
      await until('03-03T09:00');
      await boot(report(WEEKLY));
    },
  ],
  [
    'has failed, and was marked as handled',
    [],
    async () => {
      const { jobs } = await boot(report(DAILY, { work: fail }));
      await scrapeFor(20);
      await settled(jobs.markHandled('report', TICK));
    },
  ],
];

describeWithServers(['prometheus'], 'A job', () => {
  useJobCluster();
  beforeEach(() => {
    [targets, samples, scrapes, keepsTargets] = [new Map(), new Map(), 0, false];
  });

  it.each(CASES)(
    'that %s fires %j',
    async (_, alerts, arrange) => {
      await arrange();
      await scrapeFor(136);
      expectAlerts(alerts);
    },
    240_000,
  );

  it('that is paused fires only JobStillPaused, after a day', async () => {
    await (await boot(report(DAILY))).jobs.pause('report');
    await scrapeFor(23 * 60);
    expectAlerts([]);
    await scrapeFor(2 * 60);
    expectAlerts(['JobStillPaused']);
  }, 240_000);

  it.each([
    ['JOB_RUNS_ON_INIT', () => boot(report(MONTHLY, { cron: { runOnInit: true } }))],
    [
      'PACKAGE_UNSUPPORTED',
      async () => {
        const { scheduler } = await cluster.boot(report(DAILY));
        Reflect.deleteProperty(scheduler.getCronJob('report'), '_callbacks');
        await advance(2_000);
      },
    ],
  ])('that no alert can cover warns at boot with %s', async (code, arrange) => {
    await arrange();
    expect(cluster.logged(code)).toHaveLength(1);
  });
});
