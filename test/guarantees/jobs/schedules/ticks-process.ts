import 'reflect-metadata';

import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';

import { Injectable, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, CronExpression, Interval, ScheduleModule } from '@nestjs/schedule';
import { DistributedLockModule, Locked, LockEvents } from 'nestjs-distributed-lock';

import { PassThrough } from '../../../support/pass-through.js';

/** What a replica reports when it runs a job. */
export interface Run {
  readonly job: 'each second' | 'interval' | 'hangs' | 'stops' | 'comes late' | 'interruption';
  /** The time for which the run was planned. */
  readonly tick: number;
}

const [store, aheadMs] = process.argv.slice(2);
const { now } = Date;
Date.now = () => now() + Number(aheadMs);

/** The planned time of the one tick in which the job `hangs` or `stops` blocks. The test sends it as a process message. */
let hangsIn = 0;
process.on('message', (tick: number) => (hangsIn = tick));

@Injectable()
class Jobs {
  @Cron(CronExpression.EVERY_SECOND)
  @Locked('each second')
  async eachSecond(plannedAt: Date): Promise<void> {
    this.#report('each second', plannedAt.getTime());
    await sleep(20);
  }

  @Interval(1_000)
  @PassThrough()
  @Locked('interval')
  async interval(plannedAt: Date): Promise<void> {
    this.#report('interval', plannedAt.getTime());
    return Promise.resolve();
  }

  @PassThrough()
  @Locked('hangs', { onCrash: 'rerun' })
  @Cron(CronExpression.EVERY_10_SECONDS)
  async hangs(plannedAt: Date): Promise<void> {
    if (this.#report('hangs', plannedAt.getTime()) === hangsIn) await once(process, 'message');
  }

  /** Its ticks lie between those of `hangs`. */
  @Cron('5-59/10 * * * * *')
  @Locked('stops')
  async stops(plannedAt: Date): Promise<void> {
    if (this.#report('stops', plannedAt.getTime()) === hangsIn) await once(process, 'message');
  }

  @Cron(CronExpression.EVERY_10_SECONDS)
  @PassThrough()
  @Locked('comes late')
  async comesLate(plannedAt: Date): Promise<void> {
    this.#report('comes late', plannedAt.getTime());
    return Promise.resolve();
  }

  #report(job: Run['job'], tick: number): number {
    process.send?.({ job, tick } satisfies Run);
    return tick;
  }
}

class App {}
Module({
  imports: [ScheduleModule.forRoot(), DistributedLockModule.forRoot({ store, defaults: { ttlMs: 3_000 } })],
  providers: [Jobs],
})(App);
const app = await NestFactory.createApplicationContext(App, { logger: ['error'] });
app.get(LockEvents).subscribe((event) => {
  if (event.type === 'tick-interrupted' && event.key.startsWith('stops'))
    process.send?.({ job: 'interruption', tick: event.plannedAt.getTime() } satisfies Run);
});
process.once('disconnect', () => process.exit());
process.send?.('booted');
