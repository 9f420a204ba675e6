// A replica with the demo's checkouts and payouts. It runs the test's commands, and injects a fault into each at a
// chosen SQL statement or provider call.
import 'reflect-metadata';

import { AsyncLocalStorage } from 'node:async_hooks';

import { Injectable } from '@nestjs/common';
import { ConfigModule } from '@nestjs/config';
import { NestFactory } from '@nestjs/core';
import { ScheduleModule } from '@nestjs/schedule';
import { TypeOrmModule } from '@nestjs/typeorm';
import mysql from 'mysql2';
import { DistributedLockModule, lockKey, LockService } from 'nestjs-distributed-lock';
import { connectionOptions, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';
import { DataSource, type EntityManager } from 'typeorm';

import { BankAccount } from '../../../apps/demo-billing/src/bank/bank-account.entity.js';
import { Payout } from '../../../apps/demo-billing/src/bank/payout.entity.js';
import { Payouts } from '../../../apps/demo-billing/src/bank/payouts.js';
import { InvoicesService } from '../../../apps/demo-billing/src/billing/invoices.service.js';
import { CheckoutModule } from '../../../apps/demo-billing/src/checkout/checkout.module.js';
import { Checkouts } from '../../../apps/demo-billing/src/checkout/checkouts.js';
import { appConfig } from '../../../apps/demo-billing/src/config/app.config.js';
import { SCHEMA } from '../../../apps/demo-billing/src/database/schema.js';
import {
  PendingPayments,
  PendingPaymentsModule,
} from '../../../apps/demo-billing/src/pending-payments/pending-payments.module.js';
import { ProviderClient } from '../../../apps/demo-billing/src/provider/provider-client.js';
import { ProviderModule } from '../../../apps/demo-billing/src/provider/provider.module.js';

export interface Command {
  readonly call: `${'checkouts' | 'payouts' | 'invoices' | 'poller'}.${string}`;
  readonly args: readonly unknown[];
  /**
   * The fault to inject. `at` is an index into the command's SQL statements and provider calls. `hold` suspends the
   * command until the message `wake` arrives.
   */
  readonly fault?: { readonly at: number; readonly when: 'before' | 'after'; readonly how: 'error' | 'hold' };
}

export interface Outcome {
  readonly calls: readonly string[];
  readonly error?: string;
}

const { DATABASE_URL, LOCK_STORE, LOCK_TTL_MS, GUARD, SECOND_BANK_URL, CRON } = process.env;
const running = new AsyncLocalStorage<{ id: number; calls: string[] } & Command>();
const held: (() => void)[] = [];

async function struck<T>(name: string, call: () => Promise<T>): Promise<T> {
  const command = running.getStore();
  if (!command || command.calls.push(name) - 1 !== command.fault?.at) return call();
  const { id, fault } = command;
  const strike = async () => {
    process.send!({ id, struck: true });
    if (fault.how === 'error') throw new Error('injected');
    await new Promise<void>((resolve) => held.push(resolve));
  };
  if (fault.when === 'before') return strike().then(call);
  return call().finally(strike);
}

// Inject faults in the `pg` driver, so that a statement is suspended only after it has passed all checks of the
// library.
const { query } = pg.Client.prototype as { query: (...args: unknown[]) => Promise<unknown> };
Object.assign(pg.Client.prototype, {
  query(this: pg.Client, ...args: [string | { text: string; submit?: unknown }, ...unknown[]]) {
    // In runs without the guard, make the UPDATE that sets a payment's `fingerprint` match no row. Otherwise it would
    // lock the payment's row, and that row lock alone would stop a stale booking.
    if (GUARD !== 'true' && typeof args[0] === 'string' && args[0].includes('SET "fingerprint"'))
      args[0] += ' AND false';
    const [first] = args;
    const returnsPromise = typeof args.at(-1) !== 'function' && (typeof first === 'string' || !first.submit);
    const send = () => query.apply(this, args);
    return returnsPromise
      ? struck((typeof first === 'string' ? first : first.text).trim().slice(0, 40), send)
      : send();
  },
});
// The same for `mysql2`, which TypeORM calls with a callback. Pooled and single connections have one base class.
type Callback = (error: unknown, ...results: unknown[]) => void;
const mysqlBase = Object.getPrototypeOf(mysql.Connection.prototype) as {
  query: (...args: unknown[]) => unknown;
};
const mysqlQuery = mysqlBase.query;
mysqlBase.query = function (...args) {
  if (!running.getStore() || typeof args.at(-1) !== 'function') return mysqlQuery.apply(this, args);
  const done = args.pop() as Callback;
  const first = args[0] as string | { sql: string };
  const send = () =>
    new Promise<unknown[]>((resolve, reject) => {
      mysqlQuery.call(this, ...args, (error: Error | null, ...results: unknown[]) =>
        error ? reject(error) : resolve(results),
      );
    });
  return void struck((typeof first === 'string' ? first : first.sql).trim().slice(0, 40), send).then(
    (results) => done(null, ...results),
    done,
  );
};
const send = fetch;
globalThis.fetch = (url, init) => struck(`provider ${init?.method ?? 'GET'}`, () => send(url, init));

/** One payout flow that serves two banks, as the docs advise. Each bank knows only its own transfers. */
@Injectable()
class TwoBankPayouts extends Payouts {
  protected override send(row: Payout) {
    return this.#bankOf(row).send(row);
  }

  protected override find(row: Payout) {
    return this.#bankOf(row).find(row);
  }

  /** By the account's id, it always fails, or it writes its own row and books a fee under a second lock. */
  protected override async confirm(...args: unknown[]): Promise<void> {
    const [manager, { id, subjectId, iban }] = args as [EntityManager, Payout];
    if (subjectId.includes('broken')) throw new Error('broken hook');
    if (!subjectId.includes('writing')) return;
    await manager.update(Payout, { id }, { iban: `${iban} confirmed` });
    const fees = { id: `fees_${subjectId}` };
    await app.get(LockService).withLock(lockKey('account:<id>')(fees), async () => {
      const { cents } = await manager.findOneByOrFail(BankAccount, fees);
      await manager.update(BankAccount, fees, { cents: cents + 1 });
    });
  }

  #bankOf({ iban }: Payout): TwoBankPayouts {
    const config = { ...appConfig(), ...(iban.startsWith('FR') && { gatewayUrl: SECOND_BANK_URL }) };
    return new Payouts(new ProviderClient(config, undefined as never)) as TwoBankPayouts;
  }
}

const isGuarded = GUARD === 'true';
// The boot rejects fenced entities without a guard, so the run that shows the damage pretends to have one.
if (!isGuarded)
  Object.assign(DataSource.prototype, { [Symbol.for('nestjs-distributed-lock/has-guard')]: true });
const app = await NestFactory.createApplicationContext(
  {
    module: class Replica {},
    imports: [
      ConfigModule.forRoot({ isGlobal: true, ignoreEnvFile: true, load: [appConfig] }),
      TypeOrmModule.forRoot({ ...connectionOptions(DATABASE_URL!), poolSize: 45, ...SCHEMA }),
      DistributedLockModule.forRoot({
        store: LOCK_STORE,
        idempotency: { store: DATABASE_URL },
        namespace: 'faults',
        campaign: false,
        defaults: { ttlMs: Number(LOCK_TTL_MS), waitMs: 2 * Number(LOCK_TTL_MS) },
      }),
      ...(isGuarded ? [DistributedLockTypeOrmModule.forRoot()] : []),
      CheckoutModule,
      ProviderModule,
      PendingPaymentsModule,
      ...(CRON ? [ScheduleModule.forRoot()] : []),
    ],
    providers: [TwoBankPayouts],
  },
  { logger: ['fatal'], abortOnError: false },
);
const services = {
  checkouts: Checkouts,
  payouts: TwoBankPayouts,
  invoices: InvoicesService,
  poller: PendingPayments,
};

process.on('disconnect', () => process.exit());
process.on('message', (message: 'wake' | ({ id: number } & Command)) => {
  if (message === 'wake') return held.splice(0).forEach((wake) => wake());
  const [service, method] = message.call.split('.') as [keyof typeof services, string];
  const target = app.get<Record<string, (...args: unknown[]) => Promise<unknown>>>(services[service]);
  const command = { ...message, calls: [] };
  void running
    .run(command, async () => target[method]!(...message.args))
    .then(() => undefined, String)
    .then((error) => process.send!({ id: command.id, outcome: { calls: command.calls, error } }));
});
process.send!({ ready: true });
