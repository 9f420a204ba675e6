import 'reflect-metadata';

import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, CronExpression, ScheduleModule } from '@nestjs/schedule';
import { DistributedLockModule, Locked, type LockStore } from 'nestjs-distributed-lock';

import { PassThrough } from '../../../support/pass-through.js';
import { lockStoreAt } from '../../../support/store-places.js';

/** One run of a job. */
export interface Run {
  readonly place: string;
  readonly tick: number;
}

const places = process.argv.slice(2);

/** Boots an application that has one locked cron job for each lock store. Each job runs every second. */
async function boot(): Promise<void> {
  const stores: Record<string, LockStore> = {};
  const jobs = places.map((place, i) => {
    const store = `store${i}`;
    stores[store] = lockStoreAt({ place });
    class Job {
      @Cron(CronExpression.EVERY_SECOND)
      @PassThrough()
      @Locked(`job on ${store}`, { store }) // two kinds of store may share a table
      async run(plannedAt: Date): Promise<void> {
        process.send?.({ place, tick: plannedAt.getTime() } satisfies Run);
        return Promise.resolve();
      }
    }
    return { provide: store, useClass: Job };
  });
  class App {}
  Module({
    imports: [ScheduleModule.forRoot(), DistributedLockModule.forRoot({ store: 'memory:', stores })],
    providers: jobs,
  })(App);
  await NestFactory.createApplicationContext(App, { logger: ['error'] });
}

await Promise.all([boot(), boot()]);
process.once('disconnect', () => process.exit());
