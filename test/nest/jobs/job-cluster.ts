// Replicas of an application with scheduled jobs. They share memory stores and Jest's fake clock, so that weeks pass in
// milliseconds, and markers and records really expire.
import { format } from 'node:util';

import { Logger, type Provider } from '@nestjs/common';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { Test, type TestingModule } from '@nestjs/testing';
import {
  DistributedLockModule,
  Locked,
  memoryIdempotencyStore,
  memoryStore,
  ScheduledJobs,
  type DistributedLockOptions,
  type LockedOptions,
} from 'nestjs-distributed-lock';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { Registry } from 'prom-client';

export const MINUTE = 60_000;
export const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;
export const DAILY = '0 6 * * *';
export const MONTHLY = '0 6 1 * *';
export const utc = (time: string) => new Date(`2026-${time}Z`);
export const short = (date: Date) => date.toISOString().slice(5, 16);
export const advance = (ms: number) => jest.advanceTimersByTimeAsync(ms);
export const until = (time: string) => advance(utc(time).getTime() - Date.now());
export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
export const fail = () => Promise.reject(new Error('no paper'));
/** The first tick of most jobs. The clock starts ten seconds before it. */
export const TICK = utc('03-01T06:00');

export type JobReplica = TestingModule & {
  registry: Registry;
  jobs: ScheduledJobs;
  scheduler: SchedulerRegistry;
};
const keepOpen = <T extends object>(store: T) => Object.assign(store, { close: () => Promise.resolve() });

class JobCluster {
  readonly store = keepOpen(memoryStore());
  readonly records = keepOpen(memoryIdempotencyStore());
  readonly replicas = new Set<JobReplica>();
  readonly log: string[] = [];
  /** The planned times of the runs of {@link report}. */
  readonly runs: string[] = [];

  logged(code: string) {
    return this.log.filter((line) => line.includes(`[${code}]`));
  }

  async boot(
    providers: Provider | Provider[] = [],
    options: DistributedLockOptions = {},
  ): Promise<JobReplica> {
    const registry = new Registry();
    const idempotency = { store: this.records, ...options.idempotency };
    const app = await Test.createTestingModule({
      imports: [
        ScheduleModule.forRoot(),
        DistributedLockModule.forRoot({
          store: this.store,
          namespace: 'shop',
          ...options,
          idempotency,
        }),
        LockMetricsModule.forRoot({ registry }),
      ],
      providers: [providers].flat(),
    }).compile();
    const replica = Object.assign(await app.init(), {
      registry,
      jobs: app.get(ScheduledJobs),
      scheduler: app.get(SchedulerRegistry),
    });
    this.replicas.add(replica);
    return replica;
  }

  async stop(replicas = [...this.replicas]) {
    const closed = Promise.all(replicas.map((one) => one.close().finally(() => this.replicas.delete(one))));
    while (replicas.some((one) => this.replicas.has(one))) await advance(100);
    await closed;
  }

  /** Stops all replicas, and boots one at `time`. */
  async restartAt(time: string, ...setup: Parameters<JobCluster['boot']>) {
    await this.stop();
    await until(time);
    const replica = await this.boot(...setup);
    await advance(5_000);
    return replica;
  }

  /** Writes a marker of {@link TICK}, as an earlier release does. */
  async mark(job: string, marker: string, ttlMs = DAY) {
    await this.store.tryAcquire(
      { key: `shop:${job} @ ${TICK.toISOString()} ${marker}`, ownerId: 'a'.repeat(32), ttlMs },
      1_000,
    );
  }
}

export let cluster: JobCluster;

export function useJobCluster() {
  beforeEach(() => {
    jest.useFakeTimers({ now: TICK.getTime() - 10_000, doNotFake: ['nextTick', 'queueMicrotask'] });
    cluster = new JobCluster();
    for (const level of ['warn', 'error'] as const)
      jest
        .spyOn(Logger.prototype, level)
        .mockImplementation((...[text]: unknown[]) => void cluster.log.push(format('%s', text)));
  });
  afterEach(async () => {
    await cluster.stop();
    jest.useRealTimers();
    jest.restoreAllMocks();
  });
}

interface Report {
  readonly work?: () => unknown;
  readonly cron?: object;
  readonly lock?: LockedOptions<'throw' | 'skip'>;
  readonly name?: string;
}

export function report(time: string, { work, cron, lock = {}, name = 'report' }: Report = {}) {
  class Reports {
    @Cron(time, { name, timeZone: 'UTC', ...cron })
    @Locked(name, lock)
    async write(plannedAt: Date): Promise<void> {
      cluster.runs.push(short(plannedAt));
      await work?.();
    }
  }
  return Reports;
}

export async function lastState({ jobs }: JobReplica) {
  return (await jobs.list())[0]?.lastTick?.state;
}

/** Advances the clock until `promise` has settled. */
export async function settled<T>(promise: Promise<T>): Promise<T> {
  let isPending = true;
  void promise.catch(() => undefined).then(() => (isPending = false));
  while (isPending) await advance(100);
  return promise;
}
