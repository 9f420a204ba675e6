// A replica with a monthly billing, other jobs and the dashboard. Its wall clock is manual. It also runs on earlier releases.
import 'reflect-metadata';

import { setTimeout as sleep } from 'node:timers/promises';

import { Module, type INestApplication } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { DistributedLockModule, Idempotent, Locked, ScheduledJobs } from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';

let nowMs = Date.now();
Date.now = () => nowMs;
let app: INestApplication | undefined;
let failsAt: string | undefined;
let bills: string[] = [];
const cron = (name: string) => ({ name, timeZone: 'UTC', waitForCompletion: true });

class Billing {
  @Cron('0 6 1 * *', cron('monthly billing'))
  @Locked('billing')
  async run() {
    bills.push('run');
    for (const id of ['a', 'b', 'c']) await this.bill(id);
  }

  @Idempotent('bill:<id>', { perTick: true })
  async bill(id: string) {
    if (id === failsAt) throw new Error('The provider responded with 502: <img src=x> Bad Gateway');
    bills.push(id);
  }
}

function dailyExport(name: string) {
  class Exports {
    @Cron('0 6 * * *', cron(name))
    @Locked(name)
    async run() {
      if (failsAt && name === 'export-2') throw new Error('ENOSPC: no space left on device');
    }
  }
  return Exports;
}

const commands = {
  /** Returns the URL of the dashboard. */
  async boot(place: { store: string; namespace: string }, atMs: number, jobs = 1) {
    await app?.close();
    [nowMs, bills] = [atMs, []];
    @Module({
      imports: [
        ScheduleModule.forRoot(),
        DistributedLockModule.forRoot({ ...place, name: 'worker-1' }),
        LockDashboardModule.forRoot({ allowRelease: true, guards: [{ canActivate: () => true }] }),
      ],
      providers: [Billing, ...Array.from({ length: jobs - 1 }, (_, i) => dailyExport(`export-${i + 1}`))],
    })
    class App {}
    app = await NestFactory.create(App, { logger: false, abortOnError: false, forceCloseConnections: true });
    await app.listen(0, '127.0.0.1');
    return `${await app.getUrl()}/locks`;
  },

  /** Lets the real timers of the jobs that are due at `tickMs` fire, and waits for their runs. */
  async fire(tickMs: number, failingCustomer?: string) {
    const jobs = [...app!.get(SchedulerRegistry).getCronJobs().values()];
    await Promise.all(jobs.map(async (job) => job.stop()));
    [nowMs, failsAt] = [tickMs - 20, failingCustomer];
    for (const job of jobs) job.start();
    nowMs = tickMs + 5;
    do await sleep(40);
    while (jobs.some((job) => job.isCallbackRunning));
    failsAt = undefined;
  },

  async repeat(tickMs: number, atMs: number, confirmed = false) {
    nowMs = atMs;
    await app!.get(ScheduledJobs).repeat('monthly billing', new Date(tickMs), { confirmed });
  },

  markHandled: (tickMs: number) => app!.get(ScheduledJobs).markHandled('monthly billing', new Date(tickMs)),
  history: () => app!.get(ScheduledJobs).history('monthly billing'),
  lastState: async () => (await app!.get(ScheduledJobs).list()).at(-1)?.lastTick?.state,
  bills: () => bills.join(' '),
  async stop() {
    await app?.close();
    app = undefined;
  },
};
export type Commands = typeof commands;

process.on('message', ([name, args]: [keyof Commands, never[]]) => {
  Promise.resolve((commands[name] as (...given: never[]) => unknown)(...args)).then(
    (value) => process.send?.({ value }),
    (error: unknown) => process.send?.({ error: String(error) }),
  );
});
process.once('disconnect', () => process.exit());
