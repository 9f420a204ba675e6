// The root module that the commands of ticks boot in ticks-on-command-line.matrix.spec.ts.

import { Module } from '@nestjs/common';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { DistributedLockModule, Locked } from 'nestjs-distributed-lock';

export const setup = { url: '', options: {}, work: (_plannedAt: Date): unknown => undefined };

class Reports {
  @Cron('* * * * * *', { name: 'report' })
  @Locked('report')
  async write(plannedAt: Date) {
    await setup.work(plannedAt);
  }
}

@Module({
  imports: [
    ScheduleModule.forRoot(),
    DistributedLockModule.forRootAsync({ useFactory: () => ({ store: setup.url, ...setup.options }) }),
  ],
  providers: [Reports],
})
export class AppModule {}
