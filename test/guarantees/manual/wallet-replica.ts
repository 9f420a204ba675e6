// One replica with the code of docs/payments/wallet.md. Its rows, locks and records are in one PostgreSQL database.
import { Module, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { DataSource } from 'typeorm';

export interface Recipe {
  readonly Wallet: Type<{ id: number; cents: number }>;
  readonly Invoice: Type<{ id: number; walletId: number; cents: number; status: string }>;
  readonly Debit: Type<{ invoiceId: number; requestId: string; walletId: number; cents: number }>;
  readonly WalletPayments: Type<{ pay(invoiceId: number, requestId: string): Promise<object> }>;
}

export type CrashPoint = 'beforeTransactionCommit' | 'afterTransactionCommit';

export async function startReplica(
  { Wallet, Invoice, Debit, WalletPayments }: Recipe,
  url: string,
  waitMs = 60_000,
) {
  @Module({
    imports: [
      TypeOrmModule.forRoot({ type: 'postgres', url, entities: [Wallet, Invoice, Debit] }),
      // No lease expires by itself, and no call gives up on a busy machine.
      DistributedLockModule.forRoot({
        store: url,
        namespace: 'shop',
        defaults: { ttlMs: 600_000, waitMs },
        idempotency: { defaults: { leaseMs: 600_000, waitMs: 60_000 } },
      }),
    ],
    providers: [WalletPayments],
  })
  class Shop {}
  const app = await NestFactory.createApplicationContext(Shop, { logger: false, abortOnError: false });
  return { app, db: app.get(DataSource), locks: app.get(LockService), payments: app.get(WalletPayments) };
}

/** Pays invoice 1, and kills this process at that point of the transaction that has the debit. */
export async function payAndCrash(recipe: Recipe, url: string, point: CrashPoint): Promise<void> {
  const { db, payments } = await startReplica(recipe, url);
  let hasDebit = false;
  db.subscribers.push({
    afterInsert: ({ entity }) => void (hasDebit ||= entity instanceof recipe.Debit),
    [point]: () => hasDebit && process.kill(process.pid, 'SIGKILL'),
  });
  await payments.pay(1, 'a');
  throw new Error(`The payment has not reached ${point}.`);
}
