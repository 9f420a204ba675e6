// Boots the README's service on a given DataSource, for the specs that run it beside packages which extend TypeORM.
import { Global, Module } from '@nestjs/common';
import { LockService } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule, type GuardOptions } from 'nestjs-distributed-lock/typeorm';
import { DataSource, EntityManager } from 'typeorm';

import type { Applications } from '../../checks/application.js';

export interface Loans {
  book(loanId: string, paymentId: string, cents: number): Promise<object>;
}

export async function bootLoans(
  apps: Applications,
  service: new () => Loans,
  dataSource: DataSource,
  mode: GuardOptions['mode'],
) {
  const providers = [
    { provide: DataSource, useValue: dataSource },
    { provide: EntityManager, useValue: dataSource.manager },
  ];
  @Global()
  @Module({ providers, exports: providers })
  class Data {}
  apps.later(() => dataSource.destroy());
  const app = await apps.boot({
    imports: [Data, apps.root(), DistributedLockTypeOrmModule.forRoot({ mode })],
    providers: [service],
  });
  return { loans: app.get(service), locks: app.get(LockService) };
}

/** Does in the database what a new owner does, without telling the present one. */
export async function supersede(admin: DataSource, key: string): Promise<void> {
  await admin.query('UPDATE lock_fence SET token = token + 1 WHERE key LIKE $1', [`%${key}`]);
}
