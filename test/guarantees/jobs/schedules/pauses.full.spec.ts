import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { Interval, ScheduleModule } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Locked, ScheduledJobs } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { run } from '../../../../libs/distributed-lock/src/operations/cli/run.js';
import { eventually } from '../../../support/eventually.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { databaseAt, lockStoreAt } from '../../../support/store-places.js';
import { lockServers, sessionLocks } from '../../../support/stores.js';

const SLOW_MS = 120_000;
/** Longer than a busy machine needs to skip a tick. Otherwise the last tick would always be listed as running. */
const EVERY_MS = 2_000;
const NAMES = ['decorated', 'dynamic'];
let cleanups: (() => unknown)[] = [];

afterEach(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup();
  cleanups = [];
}, SLOW_MS);

async function boot(place: string) {
  const runs: { name: string; plannedAt: Date }[] = [];
  class Jobs {
    @Interval(EVERY_MS)
    @Locked('decorated')
    async run(plannedAt: Date) {
      runs.push({ name: 'decorated', plannedAt });
    }
  }
  const app = await Test.createTestingModule({
    imports: [
      ScheduleModule.forRoot(),
      DistributedLockModule.forRoot({ store: lockStoreAt({ place }), namespace: 'shop' }),
    ],
    providers: [Jobs],
  }).compile();
  const jobs = (await app.init()).get(ScheduledJobs);
  const onTick = jobs.oncePerTick('dynamic', (plannedAt) => runs.push({ name: 'dynamic', plannedAt }), {
    everyMs: EVERY_MS,
  });
  const timer = setInterval(() => void onTick(), EVERY_MS);
  cleanups.push(
    () => app.close(),
    () => clearInterval(timer),
  );
  const runsBetween = (fromMs: number, untilMs: number) =>
    runs
      .filter(({ plannedAt }) => plannedAt.getTime() >= fromMs && plannedAt.getTime() < untilMs)
      .map(({ name }) => name);
  const bothRunAfter = (ms: number) =>
    eventually(() => expect(new Set(runsBetween(ms, Infinity))).toEqual(new Set(NAMES)), SLOW_MS / 4);
  return { jobs, runsBetween, bothRunAfter };
}

async function expectPause(place: string) {
  const { jobs, runsBetween, bothRunAfter } = await boot(place);
  const reason = '$bank "down" 😀';
  await Promise.all(NAMES.map((name) => jobs.pause(name, { reason })));
  const pausedMs = Date.now();
  const skippedAt = new Map<string, Date>();
  await eventually(async () => {
    for (const { name, lastTick } of await jobs.list())
      if (lastTick?.state === 'ended' && lastTick.plannedAt.getTime() > pausedMs)
        skippedAt.set(name, lastTick.plannedAt);
    expect(skippedAt.size).toBe(2);
  }, SLOW_MS / 4);
  expect((await jobs.list()).map(({ paused }) => paused?.reason)).toEqual([reason, reason]);
  const resumedMs = Date.now();
  await Promise.all(NAMES.map((name) => jobs.resume(name)));
  await bothRunAfter(resumedMs);
  expect(runsBetween(pausedMs, resumedMs)).toEqual([]);
  for (const name of NAMES) await jobs.repeat(name, skippedAt.get(name)!);
  expect(runsBetween(pausedMs, resumedMs)).toEqual(NAMES);
}

async function expectRejection(place: string) {
  const { jobs, bothRunAfter } = await boot(place);
  await expect(jobs.pause('decorated')).rejects.toThrow('cannot keep a pause');
  await bothRunAfter(Date.now());
}

async function started<Server extends { stop(): unknown }>(starting: Promise<Server>) {
  const server = await starting;
  cleanups.push(() => server.stop());
  return server;
}

for (const server of [...lockServers, ...sessionLocks]) {
  const { kind } = server;
  const hasHistory = !['etcd', 'consul', 'zookeeper'].includes(kind);
  describeWithServers([kind], `A pause on ${'title' in server ? String(server.title) : kind}`, () => {
    it(
      hasHistory ? 'skips ticks, which can be repeated' : 'is rejected',
      async () => {
        const { port } = await started(server.start());
        await (hasHistory ? expectPause : expectRejection)(server.place(port));
      },
      SLOW_MS,
    );
  });
}

it(
  'a pause on SQLite skips ticks, which can be repeated',
  async () => {
    const folder = mkdtempSync(join(tmpdir(), 'pauses-'));
    cleanups.push(() => rmSync(folder, { recursive: true }));
    await createLockTables(databaseAt(join(folder, 'locks.db')));
    await expectPause(join(folder, 'locks.db'));
  },
  SLOW_MS,
);

describeWithServers(['redis'], 'A pause', () => {
  it(
    'is rejected on Redlock',
    async () => {
      const servers = await Promise.all([1, 2, 3].map(() => started(startRedis({ appendOnly: true }))));
      await expectRejection(`redlock:${servers.map(({ url }) => url).join()}`);
    },
    SLOW_MS,
  );

  it(
    'is begun and ended on the command line, which questions an unknown name',
    async () => {
      const { url } = await started(startRedis());
      const cli = async (...words: string[]) => {
        let output = '';
        const stream = { write: (text: string) => (output += text) };
        const code = await run([...words, '--store', url, '--namespace', 'shop'], {
          stdout: stream,
          stderr: stream,
        });
        return `${code} ${output}`;
      };
      expect(await cli('pause', 'dynamic', '--reason', 'early')).toMatch(/^1 .*--confirm/);
      expect(await cli('pause', 'dynamic', '--reason', 'early', '--confirm')).toMatch(/^0 .*is paused/);
      const { jobs } = await boot(url);
      const reasons = async () => (await jobs.list()).map(({ paused }) => paused?.reason);
      await eventually(
        async () =>
          expect(await cli('pause', 'typo', '--reason', 'x')).toMatch(/^1 .*"decorated", "dynamic"/s),
        SLOW_MS / 4,
      );
      expect(await cli('pause', 'decorated')).toMatch(/^2 .*Give a reason/);
      expect(await cli('resume')).toMatch(/^2 Which job/);
      expect(await cli('resume', 'decorated')).toMatch(/^1 .*No job is paused/);
      for (const name of NAMES) expect(await cli('pause', name, '--reason', 'late')).toMatch(/^0 /);
      expect(await reasons()).toEqual(['late', 'early']);
      for (const name of NAMES) expect(await cli('resume', name)).toMatch(/^0 /);
      expect(await reasons()).toEqual([undefined, undefined]);
    },
    SLOW_MS,
  );
});
