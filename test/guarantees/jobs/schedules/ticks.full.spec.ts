import { spawn, type ChildProcess } from 'node:child_process';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { LockService, storesAt } from 'nestjs-distributed-lock';

import { eventually } from '../../../support/eventually.js';
import { describeWithServers } from '../../../support/servers/index.js';
import { lockServers } from '../../../support/stores.js';
import type { Run } from './ticks-process.js';

const TICKS = Number(process.env['TICKS'] ?? 15);
/** How far the clocks of the replicas are ahead. */
const AHEAD_MS = [0, 900, 1_800];
const SECOND_MS = 1_000;
/** So long before a tick, no replica has reached it. */
const BEFORE_MS = Math.max(...AHEAD_MS) + 2 * SECOND_MS;

/** Three replicas of one application, with their jobs. */
class Replicas {
  readonly runs: (Run & { readonly by: ChildProcess })[] = [];
  readonly #processes: readonly ChildProcess[];
  readonly booted: Promise<unknown>;

  constructor(store: string) {
    const script = [
      join(__dirname, '../../../support/processes/run-typescript.mjs'),
      join(__dirname, 'ticks-process.ts'),
    ];
    this.#processes = AHEAD_MS.map((aheadMs) =>
      spawn(process.execPath, [...script, store, `${aheadMs}`], {
        stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
      }),
    );
    this.booted = Promise.all(this.#processes.map((each) => this.#track(each)));
  }

  /** The ticks that were run, in order. */
  ticksOf(job: Run['job'], from: number, until: number): number[] {
    const runs = this.runs.filter((run) => run.job === job && run.tick >= from && run.tick < until);
    return runs.map(({ tick }) => tick).sort();
  }

  broadcast(message: number): void {
    for (const each of this.#processes) if (each.connected) each.send(message);
  }

  stop(): void {
    for (const each of this.#processes) each.kill('SIGKILL');
  }

  #track(by: ChildProcess): Promise<void> {
    return new Promise((resolve) => {
      by.on('message', (message: Run | 'booted') => {
        if (message === 'booted') resolve();
        else this.runs.push({ ...message, by });
      });
    });
  }
}

const servers = lockServers.filter(({ kind }) => ['redis', 'postgres', 'etcd'].includes(kind));

describeWithServers(
  ['redis', 'postgres', 'etcd'],
  'Jobs on three replicas whose clocks differ by 900 ms',
  () => {
    const stops: (() => unknown)[] = [];
    const all: Replicas[] = [];
    /** In the test process: another part of the application, which needs the same lock. */
    const others: LockService[] = [];

    beforeAll(async () => {
      for (const { start, place } of servers) {
        const server = await start();
        stops.push(() => server.stop());
        const store = place(server.port).replace(/^http:/, 'etcd:http:');
        others.push(new LockService({ stores: { default: (await storesAt(store)).locks } }));
        all.push(new Replicas(store));
      }
      await Promise.all(all.map(({ booted }) => booted));
    });

    afterAll(async () => {
      for (const replicas of all) replicas.stop();
      await Promise.all(others.map((locks) => locks.close(0)));
      await Promise.all(stops.map((stop) => stop()));
    });

    /** The next time that no replica has reached yet. */
    const nextTick = (everyMs: number): number => Math.ceil((Date.now() + BEFORE_MS) / everyMs) * everyMs;
    const onEach = <T>(value: T): T[] => all.map(() => value);

    it('each tick runs once, and each interval at most once', async () => {
      const first = nextTick(SECOND_MS);
      const end = first + TICKS * SECOND_MS;
      await sleep(end + SECOND_MS - Date.now());
      const expected = Array.from({ length: TICKS }, (_, i) => first + i * SECOND_MS);
      await eventually(() =>
        expect(all.map((replicas) => replicas.ticksOf('each second', first, end))).toEqual(onEach(expected)),
      );
      for (const replicas of all) {
        const ticks = replicas.ticksOf('interval', first, end);
        expect(ticks).toEqual([...new Set(ticks)]);
        expect(ticks.length).toBeGreaterThan(TICKS / 2);
      }
    });

    it("with onCrash: 'rerun', another replica does the run of one that was killed, and a run that found its lock busy comes late", async () => {
      const holds = await Promise.all(others.map((locks) => locks.acquire('comes late')));
      const tick = nextTick(10 * SECOND_MS);
      const runsOf = (job: Run['job']): number[][] =>
        all.map((replicas) => replicas.ticksOf(job, tick, tick + 1));
      for (const replicas of all) replicas.broadcast(tick);

      await eventually(() => expect(runsOf('hangs')).toEqual(onEach([tick])));
      for (const { runs } of all)
        for (const run of runs) if (run.job === 'hangs' && run.tick === tick) run.by.kill('SIGKILL');
      await eventually(() => expect(runsOf('hangs')).toEqual(onEach([tick, tick])));
      for (const replicas of all) replicas.broadcast(0);

      expect(runsOf('comes late')).toEqual(onEach([]));
      await Promise.all(holds.map((lease) => lease.release()));
      await eventually(() => expect(runsOf('comes late')).toEqual(onEach([tick])));

      await sleep(SECOND_MS); // the last replica gets in, and finds that both are done
      expect([runsOf('hangs'), runsOf('comes late')]).toEqual([onEach([tick, tick]), onEach([tick])]);
    });

    it('by default, the run of a killed replica is reported once, and does not run again', async () => {
      const tick = nextTick(10 * SECOND_MS) + 5 * SECOND_MS;
      const runsOf = (job: Run['job'], at = tick): number[][] =>
        all.map((replicas) => replicas.ticksOf(job, at, at + 1));
      for (const replicas of all) replicas.broadcast(tick);
      await eventually(() => expect(runsOf('stops')).toEqual(onEach([tick])));
      for (const { runs } of all)
        for (const run of runs) if (run.job === 'stops' && run.tick === tick) run.by.kill('SIGKILL');

      const next = tick + 10 * SECOND_MS;
      await eventually(() => expect(runsOf('stops', next)).toEqual(onEach([next])));
      expect([runsOf('stops'), runsOf('interruption')]).toEqual([onEach([tick]), onEach([tick])]);
    });
  },
);
