// One replica with the files of `writePendingManual()`, on the database of `DATABASE_URL`. The test calls its poller.
import { Test } from '@nestjs/testing';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { type Manual, TENANTS } from './policy-replica.js';

/** The caller calls `app.init()`. */
export async function createReplica(manual: Manual, bank: object) {
  const url = process.env['DATABASE_URL'];
  const { Bank, PendingPaymentsModule, Task, TenantSubscriber, Wallet, Withdrawal, Withdrawals } = manual;
  const lines: string[] = [];
  const keep = (line: unknown): void => void lines.push(String(line));
  const app = await Test.createTestingModule({
    imports: [
      TypeOrmModule.forRoot({
        type: 'postgres',
        url,
        entities: [Task, Wallet, Withdrawal],
        subscribers: [TenantSubscriber],
      }),
      DistributedLockModule.forRoot({
        store: url,
        namespace: 'shop',
        defaults: { waitMs: 60_000 },
        ...manual.options,
      }),
      DistributedLockTypeOrmModule.forRoot(),
      PendingPaymentsModule,
    ],
    providers: [Withdrawals, { provide: Bank, useValue: bank }],
  })
    .setLogger({ log: () => undefined, warn: keep, error: keep })
    .compile();
  const flow: Manual = app.get(Withdrawals);
  const withdraw = (tenant: string, requestId: string, cents = 1): Promise<Manual> =>
    manual.tenants.run(tenant, () => flow.start({ subjectId: 'w', requestId, cents }));
  return { app, flow, lines, withdraw };
}

/** Dies while the bank has a request of each tenant. It prints their tenants and ids. */
export async function payAndCrash(manual: Manual): Promise<void> {
  const sent: string[] = [];
  const send = (id: string): Promise<never> => {
    if (sent.push(`${manual.tenants.getStore()} ${id}`) === TENANTS.length)
      process.stdout.write(JSON.stringify(sent), () => process.kill(process.pid, 'SIGKILL'));
    return new Promise(() => undefined);
  };
  const { app, withdraw } = await createReplica(manual, { send });
  await app.init();
  await Promise.all(TENANTS.map((tenant) => withdraw(tenant, 'crash')));
}
