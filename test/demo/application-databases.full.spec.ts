// The billing application with nothing but DATABASE_URL, on each database: its migrations, a payment and a refund.
import { NestFactory } from '@nestjs/core';
import { DataSource } from 'typeorm';

import { AppModule } from '../../apps/demo-billing/src/app.module.js';
import { BillingService } from '../../apps/demo-billing/src/billing/billing.service.js';
import { Invoice } from '../../apps/demo-billing/src/billing/invoice.entity.js';
import { RefundsService } from '../../apps/demo-billing/src/billing/refunds.service.js';
import { StatementsService } from '../../apps/demo-billing/src/billing/statements.service.js';
import { SCHEMA } from '../../apps/demo-billing/src/database/schema.js';
import { describeOnEachDatabase } from '../support/databases.js';

describeOnEachDatabase('the billing application', (start) => {
  afterEach(() => jest.restoreAllMocks());

  it('migrates a database of 0.4 to the schema of its entities, pays and refunds its invoice, and reverts its migrations', async () => {
    const database = await start();
    const DATABASE_URL =
      database.dialect === 'sqlite'
        ? `sqlite:${database.place}`
        : database.place.replace(/^mariadb:/, 'mysql:');
    const released = await database
      .source({ ...SCHEMA, entities: [], migrations: SCHEMA.migrations.slice(0, 2) })
      .initialize();
    await released.runMigrations();
    const row = {
      id: '請求書-0002',
      tenant: 't',
      customer: 'c',
      amountMinor: '254636',
      currency: 'JPY',
      dueDate: '2025-01-01',
      status: 'READY',
    };
    await released
      .createQueryBuilder()
      .insert()
      .into('demo_billing_invoice', Object.keys(row))
      .values(row)
      .execute();
    await released.destroy();

    jest.replaceProperty(process, 'env', {
      DATABASE_URL,
      SANDBOX_DELAY_MS: '0',
      RUN_JOBS: 'false',
    });
    const app = await NestFactory.createApplicationContext(AppModule, { logger: false, abortOnError: false });
    const dataSource = database.source(SCHEMA);
    try {
      await app.get(BillingService).settle('請求書-0002');
      expect(await app.get(StatementsService).issue('請求書-0002')).toContain('254636 JPY was paid on');
      await app.get(RefundsService).refund(row.id, 'a', { amountMinor: 636n, currency: 'JPY' });
      expect(await app.get(DataSource).manager.findOneBy(Invoice, { id: row.id })).toMatchObject({
        status: 'SETTLED',
        refundedMinor: 636n,
        refundPendingMinor: 0n,
      });
    } finally {
      await app.close();
    }

    await dataSource.initialize();
    try {
      const { upQueries } = await dataSource.driver.createSchemaBuilder().log();
      expect(upQueries.map(({ query }) => query)).toEqual([]);
      for (let i = 0; i < SCHEMA.migrations.length; i += 1) await dataSource.undoLastMigration();
      const runner = dataSource.createQueryRunner();
      const left = await runner.getTables([
        ...dataSource.entityMetadatas.map(({ tableName }) => tableName),
        'lock_fence',
        'idempotency_record_journal',
      ]);
      await runner.release();
      expect(left).toEqual([]);
    } finally {
      await dataSource.destroy();
      await database.stop();
    }
  });
});
