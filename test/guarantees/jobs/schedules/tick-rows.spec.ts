// The manual says how many rows a tick leaves in a SQL store: see "Limits" in docs/production/stores.md.
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { CronJob } from 'cron';
import { DistributedLockModule, Locked, LockService, ScheduledJobs } from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource, typeormStore } from 'nestjs-distributed-lock/typeorm';

import { useTimeWithoutStalls } from '../../../support/clocks.js';
import { databases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { Opened } from '../../../support/opened.js';

const EACH_SECOND = '* * * * * *';
const opened = new Opened();

// A tick that runs a period late leaves no `expected` marker for the next one.
useTimeWithoutStalls();

it('a tick leaves eight rows of leases, seven for a dynamic job, and no row of fences', async () => {
  const ticks = { method: [] as Date[], dynamic: [] as Date[] };
  class Reports {
    @Cron(EACH_SECOND)
    @Locked('method')
    async write(plannedAt: Date) {
      ticks.method.push(plannedAt);
    }
  }
  const database = await databases.sqlite.start();
  opened.atEnd(() => database.stop());
  const dataSource = await database.connect({ entities: [Invoice, InvoiceLine, Label], synchronize: true });
  opened.atEnd(() => dataSource.destroy());
  await createLockTables(dataSource);
  const app = await Test.createTestingModule({
    imports: [
      ScheduleModule.forRoot(),
      DistributedLockModule.forRoot({ store: typeormStore({ dataSource }), namespace: 'shop' }),
    ],
    providers: [Reports],
  }).compile();
  opened.atEnd(() => app.close());
  guardDataSource(dataSource, app.get(LockService));
  await app.init();
  const onTick = app.get(ScheduledJobs).oncePerTick('dynamic', (plannedAt) => ticks.dynamic.push(plannedAt));
  app.get(SchedulerRegistry).addCronJob('dynamic', new CronJob(EACH_SECOND, onTick, null, true));

  // The tick to count has an `expected` marker from the one before it, and has ended because a later one has run.
  const middleOf = (dates: Date[]) => dates.slice(1, -1).find((date, i) => +date - +dates[i]! === 1_000);
  await until('both jobs have run three ticks', () => Object.values(ticks).every(middleOf));
  const rowsOf = async (table: string, job: keyof typeof ticks): Promise<number> => {
    const pattern = `%${job}% @ ${middleOf(ticks[job])?.toISOString()}%`;
    return (await dataSource.query<unknown[]>(`SELECT key FROM ${table} WHERE key LIKE ?`, [pattern])).length;
  };
  expect([await rowsOf('lock_lease', 'method'), await rowsOf('lock_lease', 'dynamic')]).toEqual([8, 7]);
  expect(await rowsOf('lock_fence', 'method')).toBe(0);
});
