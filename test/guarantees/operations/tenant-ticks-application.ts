// A root module with tenants for ticks-on-command-line.matrix.spec.ts. Its jobs share a key, and differ in their tenant.

import { Module } from '@nestjs/common';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { DistributedLockModule, Locked } from 'nestjs-distributed-lock';

export const setup = { url: '', work: (_job: string, _plannedAt: Date): unknown => undefined };

class Invoices {
  @Cron('* * * * * *', { name: 'acme' })
  @Locked('invoices', { tenant: 'acme' })
  async ofAcme(plannedAt: Date) {
    await setup.work('acme', plannedAt);
  }

  @Cron('* * * * * *', { name: 'globex' })
  @Locked('invoices', { tenant: 'globex' })
  async ofGlobex(plannedAt: Date) {
    await setup.work('globex', plannedAt);
  }

  @Cron('* * * * * *', { name: 'own' })
  @Locked('invoices', { tenant: null })
  async ofNoTenant(plannedAt: Date) {
    await setup.work('own', plannedAt);
  }
}

@Module({
  imports: [
    ScheduleModule.forRoot(),
    // Neither a tick nor a command has a current tenant.
    DistributedLockModule.forRootAsync({ useFactory: () => ({ store: setup.url, tenant: () => undefined }) }),
  ],
  providers: [Invoices],
})
export class AppModule {}
