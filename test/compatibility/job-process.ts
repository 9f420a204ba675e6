// A replica with one cron job and a manual wall clock. releases.ts runs it for catch-up.full.spec.ts, also on 2.0.
import 'reflect-metadata';

import { setTimeout as sleep } from 'node:timers/promises';

import { Module, type INestApplicationContext } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { DistributedLockModule, Locked, LockService, ScheduledJobs } from 'nestjs-distributed-lock';

export interface JobSetup {
  readonly store: string;
  readonly namespace: string;
  readonly cron: string;
  readonly catchUpMs?: number;
}

let nowMs = Date.now();
Date.now = () => nowMs;
let app: INestApplicationContext | undefined;
let isFailing = false;
const runs: number[] = [];
const missed: number[] = [];

const cronJob = () => app!.get(SchedulerRegistry).getCronJob('report');

/** Resolves when this replica has neither held nor awaited a lock for a while. */
async function idle() {
  for (let quiet = 0; quiet < 10; await sleep(20)) {
    const { held, waiting } = app!.get(LockService).overview();
    quiet = held.length + waiting.length > 0 || cronJob().isCallbackRunning ? 0 : quiet + 1;
  }
}

const commands = {
  async boot({ store, namespace, cron, catchUpMs }: JobSetup, atMs: number, fails = false) {
    [nowMs, isFailing] = [atMs, fails];
    class Reports {
      @Cron(cron, { name: 'report', timeZone: 'Europe/Berlin', waitForCompletion: true })
      @Locked('report', catchUpMs ? { catchUpMs } : {})
      async write(plannedAt: Date) {
        runs.push(plannedAt.getTime());
        await sleep(30);
        if (isFailing) throw new Error('no paper');
      }
    }
    @Module({
      imports: [ScheduleModule.forRoot(), DistributedLockModule.forRoot({ store, namespace })],
      providers: [Reports],
    })
    class App {}
    app = await NestFactory.createApplicationContext(App, { logger: false, abortOnError: false });
    app.get(LockService).events.subscribe((event) => {
      if (event.type === 'tick-missed')
        missed.push(...[event.plannedAt, ...(event.earlier ?? [])].map(Number));
    });
    await sleep(1_100); // recovery begins after a second
    await cronJob().stop(); // from now on, only fire() lets time reach a tick
    await idle();
  },

  async stop() {
    await app?.close();
    app = undefined;
  },

  /**
   * Sets the wall clock to just before the tick, so that the job's real timer fires for it, and waits until the replica
   * is idle.
   */
  async fire(tickMs: number, fails = false) {
    [nowMs, isFailing] = [tickMs - 20, fails];
    cronJob().start();
    nowMs = tickMs + 5;
    await sleep(40);
    await idle();
    await cronJob().stop();
  },

  async lastTick(atMs: number) {
    nowMs = atMs;
    const [job] = await app!.get(ScheduledJobs).list();
    return [job?.lastTick?.plannedAt.getTime(), job?.lastTick?.state];
  },

  async repeat(tickMs: number, atMs: number) {
    [nowMs, isFailing] = [atMs, false];
    await app!.get(ScheduledJobs).repeat('report', new Date(tickMs));
  },

  seen: () => ({ runs, missed }),
  forget: () => void (runs.length = missed.length = 0),
};
export type Commands = typeof commands;

process.on('message', ([name, args]: [keyof Commands, never[]]) => {
  Promise.resolve((commands[name] as (...given: never[]) => unknown)(...args)).then(
    (value) => process.send?.({ value }),
    (error: unknown) => process.send?.({ error: String(error) }),
  );
});
process.once('disconnect', () => process.exit());
