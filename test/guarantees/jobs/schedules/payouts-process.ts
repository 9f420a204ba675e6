import 'reflect-metadata';

import { writeSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, CronExpression, ScheduleModule } from '@nestjs/schedule';
import { DistributedLockModule, Idempotent, Locked } from 'nestjs-distributed-lock';

/** Synchronous, so that no line is lost when the process exits. */
const report = (line: string) => writeSync(1, `${line}\n`);

class Payouts {
  @Cron(CronExpression.EVERY_SECOND)
  @Locked('payouts', { onCrash: 'rerun' })
  async run(plannedAt: Date) {
    for (let invoice = 0; invoice < 20; invoice += 1) await this.pay(plannedAt.getTime(), invoice);
  }

  @Idempotent('payment:<tick>:<invoice>')
  @Locked('invoice:<tick>:<invoice>')
  async pay(tick: number, invoice: number) {
    await sleep(20);
    report(`${tick} ${invoice}`);
  }
}

@Module({
  imports: [
    ScheduleModule.forRoot(),
    DistributedLockModule.forRoot({ store: process.argv[2], shutdownGraceMs: 60_000 }),
  ],
  providers: [Payouts],
})
class App {}

const app = await NestFactory.createApplicationContext(App, { logger: ['error'] });
app.enableShutdownHooks();
process.once('disconnect', () => process.exit());
process.send?.('booted');
