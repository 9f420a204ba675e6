// One replica with the files of `policy-files.ts`, on the database of `DATABASE_URL`.
import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule, type DistributedLockOptions } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

/** The types of the manual's code exist only at run time. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export type Manual = any;
export type Charge = (input: { amount: number; card: string }, key: string) => Promise<{ id: string }>;

export const TENANTS = ['north', 'south'];
export const CRASHED_INVOICE = 3;

export async function startReplica(
  manual: Manual,
  charge: Charge,
  options: DistributedLockOptions = manual.options,
) {
  const url = process.env['DATABASE_URL'];
  const { BillingService, DatabaseModule, Invoice, PaymentGateway, TenantSubscriber, tenants } = manual;
  const dataLayer = DatabaseModule
    ? [DatabaseModule]
    : [
        TypeOrmModule.forRoot({
          type: 'postgres',
          url,
          entities: [Invoice],
          subscribers: [TenantSubscriber],
        }),
        DistributedLockTypeOrmModule.forRoot(),
      ];
  @Module({
    imports: [DistributedLockModule.forRoot({ store: url, namespace: 'shop', ...options }), ...dataLayer],
    providers: [BillingService, { provide: PaymentGateway, useValue: { charge } }],
  })
  class Shop {}
  const lines: string[] = [];
  const keep = (line: unknown): void => void lines.push(String(line));
  const logger = { log: () => undefined, warn: keep, error: keep };
  const app = await NestFactory.createApplicationContext(Shop, { logger, abortOnError: false });
  /** Resolves with the result, or with the error. */
  const pay = (tenant: string, id: number, card = 'tok_visa'): Promise<unknown> =>
    tenants.run(tenant, () => app.get(BillingService).pay(id, 'r', card)).catch((error: unknown) => error);
  return { app, lines, pay };
}

/** Dies while the provider has a charge of each tenant. It prints their keys and amounts. */
export async function payAndCrash(manual: Manual): Promise<void> {
  const charges: [string, number][] = [];
  const { pay } = await startReplica(manual, ({ amount }, key) => {
    if (charges.push([key, amount]) === TENANTS.length)
      process.stdout.write(JSON.stringify(charges), () => process.kill(process.pid, 'SIGKILL'));
    return new Promise(() => undefined);
  });
  throw await Promise.race(TENANTS.map((tenant) => pay(tenant, CRASHED_INVOICE)));
}
