// The programs of the fault sweep of jobs, and what must hold after each of them.
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { Redis } from 'ioredis';
import {
  DistributedLockModule,
  isLockError,
  Locked,
  type Outcome,
  ScheduledJobs,
} from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';

import { eventually, until } from '../../../../support/eventually.js';
import { type Fault, SweepNetwork } from './network.js';

export const CLIENTS = ['a URL', 'an own client'] as const;

export interface Cell {
  readonly program: keyof typeof PROGRAMS;
  readonly client: (typeof CLIENTS)[number];
  readonly plan?: { readonly fault: Fault; readonly index: number };
}

interface Replica {
  readonly jobs: ScheduledJobs;
  /** Does what the job's timer does, and resolves when the tick has ended on this replica. */
  tick(): Promise<unknown>;
}

let lastNamespace = 0;

/** One daily job, whose latest tick was a second ago. One of its replicas has the faulty network. */
class Scene {
  runs = 0;
  failsOnce = false;
  readonly #namespace = `sweep${(lastNamespace += 1)}`;
  readonly #plannedAt = new Date(Date.now() - 1_000);
  readonly #cleanups: (() => unknown)[] = [];

  constructor(
    private readonly cell: Cell,
    readonly network: SweepNetwork,
    private readonly directUrl: string,
  ) {}

  async bootFaulty(onBusy?: 'skip'): Promise<Replica> {
    const { url } = this.network;
    const client = this.cell.client === 'an own client' && new Redis(url).on('error', () => undefined);
    if (client) this.#cleanups.push(() => client.disconnect());
    const replica = await this.#boot(client ? redisStore({ client }) : url, onBusy);
    await until('the job is announced', () => this.network.requests.some((one) => one.includes('isDynamic')));
    return replica;
  }

  bootHealthy(onBusy?: 'skip'): Promise<Replica> {
    return this.#boot(this.directUrl, onBusy);
  }

  /** Lets `action` meet the fault. Its error must be one of the library. */
  async strike(
    action: () => Promise<unknown>,
  ): Promise<{ outcome: Outcome | 'resolved'; requests: string[] }> {
    this.network.arm(this.cell.plan);
    const outcome = await action().then(
      () => 'resolved' as const,
      (error: unknown) => (isLockError(error) ? error.outcome : Promise.reject(error as Error)),
    );
    const requests = [...this.network.requests];
    await this.network.settle();
    return { outcome, requests };
  }

  async stop(): Promise<void> {
    for (const cleanup of this.#cleanups.reverse()) await cleanup();
    await this.network.stop();
  }

  async #boot(store: string | ReturnType<typeof redisStore>, onBusy: 'skip' | undefined): Promise<Replica> {
    const at = this.#plannedAt;
    const run = (): void => {
      this.runs += 1;
      if (this.failsOnce && this.runs === 1) throw new Error('no paper');
    };
    class Reports {
      @Cron(`${at.getUTCSeconds()} ${at.getUTCMinutes()} ${at.getUTCHours()} * * *`, {
        name: 'report',
        timeZone: 'UTC',
        disabled: true,
      })
      @Locked('report', { onBusy: onBusy ?? 'throw', ttlMs: 60_000 })
      async write() {
        run();
      }
    }
    const app = await Test.createTestingModule({
      imports: [
        ScheduleModule.forRoot(),
        DistributedLockModule.forRoot({ store, namespace: this.#namespace }),
      ],
      providers: [Reports],
    }).compile();
    this.#cleanups.push(() => app.close());
    await app.init();
    // A job that is started would also search for missed ticks, and the order of the requests would vary.
    const timer = app.get(SchedulerRegistry).getCronJob('report');
    timer.start();
    void timer.stop();
    const [onTick] = (timer as unknown as { _callbacks: [() => Promise<void>] })._callbacks;
    return {
      jobs: app.get(ScheduledJobs),
      tick: () => onTick.call(Object.assign(timer, { lastExecution: new Date() })),
    };
  }
}

/** The state of the tick, or `listed` if it waits for an operator. It is read once no lock of the tick is left. */
function stateOf({ jobs }: Replica): Promise<string | undefined> {
  return eventually(async () => {
    const state = (await jobs.list())[0]?.lastTick?.state;
    expect(state).not.toBe('running');
    return (await jobs.history('report')).unresolvedTicks.length > 0 ? 'listed' : state;
  }, 90_000);
}

/** The only replica runs the tick once, by itself. */
const loneTick = (onBusy?: 'skip') => async (scene: Scene) => {
  const replica = await scene.bootFaulty(onBusy);
  const { outcome, requests } = await scene.strike(() => replica.tick());
  expect([outcome, scene.runs, await stateOf(replica)]).toEqual(['resolved', 1, 'done']);
  return requests;
};

/** A second replica joins at the fault. With `onBusy: 'skip'`, it may meet the first one's abandoned grant, and list the tick. */
const sharedTick = (onBusy?: 'skip') => async (scene: Scene) => {
  const [replica, standby] = [await scene.bootFaulty(onBusy), await scene.bootHealthy(onBusy)];
  const { outcome, requests } = await scene.strike(async () => {
    let hasEnded = false;
    const own = replica.tick().finally(() => (hasEnded = true));
    await until('the fault strikes', () => hasEnded || scene.network.hasStruck);
    await Promise.all([own, standby.tick()]);
  });
  expect([['resolved', 1, 'done'], ...(onBusy ? [['resolved', 0, 'listed']] : [])]).toContainEqual([
    outcome,
    scene.runs,
    await stateOf(standby),
  ]);
  return requests;
};

/** The outcome is true, and is `unknown` only after a write. A retry then takes effect. */
const control = (action: 'pause' | 'resume') => async (scene: Scene) => {
  const { jobs } = await scene.bootFaulty();
  const isChanged = (): Promise<boolean> =>
    eventually(async () => Boolean((await jobs.list())[0]?.paused) === (action === 'pause'));
  if (action === 'resume') await jobs.pause('report');
  const { outcome, requests } = await scene.strike(() => jobs[action]('report'));
  await isChanged(); // A write that follows a late read would be sent during this listing.
  const afterWrite = requests.some((request) => request.includes('sinceMs'))
    ? ['unknown true', 'unknown false']
    : [];
  expect(['resolved true', 'not-started false', ...afterWrite]).toContain(`${outcome} ${await isChanged()}`);
  await eventually(() => jobs[action]('report'));
  expect(await isChanged()).toBe(true);
  return requests;
};

/** The failed tick is done, or it has not run again and stays listed. */
async function runNow(scene: Scene): Promise<string[]> {
  scene.failsOnce = true;
  const replica = await scene.bootFaulty();
  await replica.tick();
  const { outcome, requests } = await scene.strike(() => replica.jobs.runNow('report'));
  expect([
    ['resolved', 2, 'done'],
    ['not-started', 1, 'listed'],
  ]).toContainEqual([outcome, scene.runs, await stateOf(replica)]);
  return requests;
}

export const PROGRAMS = {
  'a tick': loneTick(),
  'a skipping tick': loneTick('skip'),
  'a tick with a standby': sharedTick(),
  'a skipping tick with a standby': sharedTick('skip'),
  'pause()': control('pause'),
  'resume()': control('resume'),
  'runNow()': runNow,
};

/** Resolves with the number of the program's requests. */
export async function play(
  cell: Cell,
  redis: { readonly port: number; readonly url: string },
): Promise<number> {
  const scene = new Scene(cell, await SweepNetwork.start(redis.port), redis.url);
  try {
    const requests = await PROGRAMS[cell.program](scene);
    expect(scene.network.hasStruck).toBe(cell.plan !== undefined);
    return requests.length;
  } finally {
    await scene.stop();
  }
}
