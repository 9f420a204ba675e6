// `BillingModule` on a temporary SQLite database, with a mocked gateway and mailer, for the specs of its services.
import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { ConfigModule } from '@nestjs/config';
import { Test } from '@nestjs/testing';
import { TypeOrmModule } from '@nestjs/typeorm';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { DataSource } from 'typeorm';

import { removeDatabaseFolder } from './database-folder.js';
import { BillingModule } from '../src/billing/billing.module.js';
import { Invoice } from '../src/billing/invoice.entity.js';
import { ReceiptMailer } from '../src/billing/receipt-mailer.js';
import { appConfig, type AppConfig } from '../src/config/app.config.js';
import { sqliteConnection } from '../src/database/connection.js';
import { SCHEMA } from '../src/database/schema.js';
import { PaymentGateway } from '../src/gateway/payment-gateway.js';

export type BillingFixture = Awaited<ReturnType<typeof startBilling>>;

/** Starts the billing application with one invoice, `42`, of 100 EUR. Call `close()` on the result after the test. */
export async function startBilling(status: Invoice['status'], config: Partial<AppConfig> = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  const gateway = { charge: jest.fn().mockResolvedValue({ chargeId: 'ch_1' }), refund: jest.fn() };
  const mailer = { send: jest.fn() };
  const app = await Test.createTestingModule({
    imports: [
      ConfigModule.forRoot({ isGlobal: true, ignoreEnvFile: true, load: [appConfig] }),
      TypeOrmModule.forRoot({
        ...sqliteConnection(join(folder, 'billing.db')),
        ...SCHEMA,
        migrationsRun: true,
      }),
      LockTesting.module(),
      BillingModule,
    ],
  })
    .overrideProvider(appConfig.KEY)
    .useValue({ ...appConfig(), ...config })
    .overrideProvider(PaymentGateway)
    .useValue(gateway)
    .overrideProvider(ReceiptMailer)
    .useValue(mailer)
    .compile();
  await app.init();
  const invoices = app.get(DataSource).getRepository(Invoice);
  const money = { amountMinor: 10_000n, currency: 'EUR' };
  await invoices.insert({ id: '42', tenant: 't', customer: 'c', dueDate: '2026-01-31', status, ...money });
  const close = () => app.close().finally(() => removeDatabaseFolder(folder));
  return { app, close, gateway, mailer, invoices, invoice: () => invoices.findOneByOrFail({ id: '42' }) };
}
