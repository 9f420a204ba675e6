// Three replicas in processes of their own, on real stores. Their wall clocks are manual, so weeks pass in seconds. The
// stores' clocks are real, so no marker expires here: test/nest/job-history.spec.ts covers that.
import * as fc from 'fast-check';

import { LAST_RELEASE, Replica } from '../../../compatibility/releases.js';
import { eventually } from '../../../support/eventually.js';
import { SEED } from '../../../support/seed.js';
import { describeWithServers } from '../../../support/servers/index.js';
import { redisCommand } from '../../../support/servers/redis-command.js';
import { lockServers } from '../../../support/stores.js';
import type { Commands, JobSetup } from '../../../compatibility/job-process.js';

const APPLICATION = 'test/compatibility/job-process.ts';
const SLOW_MS = 600_000;
const HOUR = 3_600_000;
const DAY = 24 * HOUR;
/** How far the clock of each replica is ahead. */
const SKEWS = [20_000, 0, -20_000];
const ROUNDS = Number(process.env['TICKS'] ?? 12);

/** 02:30 in Berlin, where the clocks go back on 25 October 2026. That hour occurs twice, and the job runs in the first. */
const daily = (i: number) => Date.UTC(2026, 9, 20 + i, 20 + i > 25 ? 1 : 0, 30);
/** Noon in Berlin on the first of each month, from May 2026. */
function monthly(i: number) {
  const month = (4 + i) % 12;
  return Date.UTC(2026, 4 + i, 1, month >= 3 && month <= 9 ? 10 : 11);
}
const SCHEDULES = [
  { name: 'daily', cron: '30 2 * * *', tickAt: daily, historyMs: 8 * DAY },
  { name: 'monthly', cron: '0 12 1 * *', tickAt: monthly, historyMs: 35 * DAY },
];

const some = fc.subarray([0, 1, 2]);
const oneIn = (count: number) => fc.nat(count - 1).map((value) => value === 0);
const round = fc.record({
  /** The replicas that are up at the tick. */
  up: fc.oneof(fc.constant([]), some),
  /**
   * True if the replica with the fastest clock boots when the tick has passed by its own clock, but not yet by those of
   * the others.
   */
  bootsEarly: oneIn(4),
  fails: oneIn(3),
  isEmptied: oneIn(5),
  /** The replicas that boot together two hours after the tick. */
  booting: fc.oneof(fc.constant([0, 1, 2]), some),
});

let replicas: Replica<Commands>[];
let old: Replica<Commands>;
let neighbour: Replica<Commands>;
beforeAll(() => {
  replicas = SKEWS.map(() => new Replica<Commands>('present', APPLICATION));
  old = new Replica<Commands>('0.6', APPLICATION);
  neighbour = new Replica<Commands>(LAST_RELEASE, APPLICATION);
});
afterAll(() => Promise.all([...replicas, old, neighbour].map((one) => one.kill())));

async function seen(kind: 'runs' | 'missed') {
  const all = await Promise.all([...replicas, old, neighbour].map((one) => one.do('seen')));
  return all
    .flatMap((one) => one[kind])
    .sort()
    .map(iso);
}
const iso = (ms: number) => new Date(ms).toISOString();

describe.each(lockServers.filter(({ kind }) => ['redis', 'postgres', 'mariadb', 'etcd'].includes(kind)))(
  '$kind',
  (lockServer) => {
    describeWithServers([lockServer.kind], 'a cron job with catch-up', () => {
      let server: Awaited<ReturnType<typeof lockServer.start>>;
      let store: string;
      beforeAll(async () => {
        server = await lockServer.start();
        store = lockServer.place(server.port).replace(/^http:/, 'etcd:http:');
      }, SLOW_MS);
      afterEach(async () => {
        for (const one of [...replicas, old, neighbour])
          for (const command of ['stop', 'forget'] as const) await one.do(command);
      });
      afterAll(() => server.stop());

      it.each(SCHEDULES)(
        'runs each tick as a model says, while replicas come and go: $name',
        async ({ name, cron, tickAt, historyMs }) => {
          const setup: JobSetup = { store, namespace: name, cron, catchUpMs: 6 * HOUR };
          const up = new Set<number>();
          const stop = async (index: number) => up.delete(index) && replicas[index]!.do('stop');
          const boot = async (indexes: number[], atMs: number, fails: boolean) => {
            for (const index of indexes) await stop(index);
            await Promise.all(
              indexes.map((index) => replicas[index]!.do('boot', setup, atMs + SKEWS[index]!, fails)),
            );
            for (const index of indexes) up.add(index);
          };
          const expected: string[] = [];
          const counts = { caughtUp: 0, repeated: 0 };
          /** The next tick that the store expects to run. A boot, or the start of a tick, records the following tick as expected. */
          let expectedMs: number | undefined;

          for (const [i, step] of (
            await fc.sample(round, { seed: SEED + cron.length, numRuns: ROUNDS })
          ).entries()) {
            const tickMs = tickAt(i);
            let state: string | undefined;
            let isNextExpected = false;
            const start = () => {
              expected.push(iso(tickMs));
              [state, expectedMs] = [step.fails ? 'failed' : 'done', tickAt(i + 1)];
            };
            const bootAndCatchUp = async (indexes: number[], atMs: number) => {
              await boot(indexes, atMs, step.fails);
              isNextExpected ||= indexes.length > 0;
              if (indexes.length > 0 && !state && expectedMs !== undefined && atMs - expectedMs < historyMs) {
                start();
                counts.caughtUp += 1;
              }
              await eventually(async () => expect(await seen('runs')).toEqual(expected));
            };

            for (const index of [...up]) if (!step.up.includes(index)) await stop(index);
            if (step.up.some((index) => !up.has(index))) expectedMs = tickMs;
            await boot(
              step.up.filter((index) => !up.has(index)),
              tickMs - HOUR,
              step.fails,
            );
            if (step.bootsEarly) await bootAndCatchUp([0], tickMs - 10_000);
            for (const index of step.up.filter((one) => one > 0 || !step.bootsEarly)) {
              await replicas[index]!.do('fire', tickMs, step.fails);
              if (!state) start();
            }
            if (step.isEmptied && lockServer.kind === 'redis') {
              await redisCommand(server.port, 'FLUSHALL');
              [state, expectedMs, isNextExpected] = [state && 'unknown', undefined, false];
            }
            await bootAndCatchUp(step.booting, tickMs + 2 * HOUR);
            if (isNextExpected) expectedMs = tickAt(i + 1);
            for (const index of up)
              await eventually(async () =>
                expect(await replicas[index]!.do('lastTick', tickMs + 3 * HOUR)).toEqual([
                  tickMs,
                  state ?? 'unknown',
                ]),
              );
            for (const index of up) {
              const isRepeatable = state === 'failed';
              const result = await replicas[index]!.do('repeat', tickMs, tickMs + 3 * HOUR).catch(String);
              expect(result ?? 'repeated').toMatch(isRepeatable ? /^repeated$/ : /Only a failed or missed/);
              if (!isRepeatable) continue;
              expected.push(iso(tickMs));
              state = 'done';
              counts.repeated += 1;
            }
          }
          expect(await seen('runs')).toEqual(expected);
          expect((await seen('missed')).filter((tick) => expected.includes(tick))).toEqual([]);
          expect(Math.min(counts.caughtUp, counts.repeated)).toBeGreaterThan(0);
        },
        SLOW_MS,
      );

      const setupIn = (namespace: string) => ({ store, namespace, cron: '30 2 * * *' });
      async function restart(setup: JobSetup, atMs: number) {
        await replicas[0]!.do('stop');
        await replicas[0]!.do('boot', { ...setup, catchUpMs: 6 * HOUR }, atMs);
      }

      it(
        'calls no tick missed that 0.6 has run, and does not repeat it',
        async () => {
          const [setup, present] = [setupIn('upgraded'), replicas[0]!];
          await restart(setup, daily(0) - HOUR);
          for (const [day, fails] of [
            [0, false],
            [1, true],
          ] as const) {
            await present.do('stop');
            await old.do('boot', setup, daily(day) - HOUR);
            await old.do('fire', daily(day), fails);
            await old.do('stop');
            await restart(setup, daily(day) + HOUR);
            expect(await present.do('lastTick', daily(day) + HOUR)).toEqual([daily(day), 'ended']);
            await expect(present.do('repeat', daily(day), daily(day) + HOUR)).rejects.toThrow(
              'without a recorded result',
            );
          }
          expect([await seen('runs'), await seen('missed')]).toEqual([[iso(daily(0)), iso(daily(1))], []]);
        },
        SLOW_MS,
      );

      it(
        'runs no tick twice beside the last release',
        async () => {
          const setup = setupIn('mixed');
          const [present, plain] = replicas as [Replica<Commands>, Replica<Commands>];
          await Promise.all([neighbour.do('boot', setup, daily(0) - HOUR), restart(setup, daily(0) - HOUR)]);
          await Promise.all([neighbour.do('fire', daily(0)), present.do('fire', daily(0))]);
          await present.do('fire', daily(1));
          await neighbour.do('fire', daily(1));

          // Once this version has caught up a tick, its neighbour must not run it again, whether its timer fires late or
          // it boots afterwards.
          await restart(setup, daily(2) + 1_000);
          await eventually(async () => expect(await seen('runs')).toContain(iso(daily(2))));
          await neighbour.do('fire', daily(2));
          await neighbour.do('stop');
          await neighbour.do('boot', setup, daily(2) + HOUR);

          await plain.do('boot', setup, daily(3) + HOUR);
          await eventually(async () => expect(await seen('missed')).toEqual([iso(daily(3))]));
          await plain.do('repeat', daily(3), daily(3) + HOUR);
          await neighbour.do('fire', daily(3));
          expect(await seen('runs')).toEqual([0, 1, 2, 3].map((day) => iso(daily(day))));
        },
        SLOW_MS,
      );
    });
  },
);
