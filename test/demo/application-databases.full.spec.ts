// The billing application with nothing but DATABASE_URL, on each database: its migrations, and a payment.
import { NestFactory } from '@nestjs/core';

import { AppModule } from '../../apps/demo-billing/src/app.module.js';
import { BillingService } from '../../apps/demo-billing/src/billing/billing.service.js';
import { StatementsService } from '../../apps/demo-billing/src/billing/statements.service.js';
import { SCHEMA } from '../../apps/demo-billing/src/database/schema.js';
import { describeOnEachDatabase } from '../support/databases.js';
import { SAMPLE } from './demo-run.js';

describeOnEachDatabase('the billing application', (start) => {
  afterEach(() => jest.restoreAllMocks());

  it('migrates to the schema of its entities, pays an invoice, and reverts its migrations', async () => {
    const database = await start();
    const DATABASE_URL =
      database.dialect === 'sqlite'
        ? `sqlite:${database.place}`
        : database.place.replace(/^mariadb:/, 'mysql:');
    jest.replaceProperty(process, 'env', {
      DATABASE_URL,
      SAMPLE_INVOICES: SAMPLE,
      SANDBOX_DELAY_MS: '0',
      RUN_JOBS: 'false',
    });
    const app = await NestFactory.createApplicationContext(AppModule, { logger: false, abortOnError: false });
    const dataSource = database.source(SCHEMA);
    try {
      await app.get(BillingService).settle('請求書-0002');
      expect(await app.get(StatementsService).issue('請求書-0002')).toContain('254636 JPY was paid on');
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
      ]);
      await runner.release();
      expect(left).toEqual([]);
    } finally {
      await dataSource.destroy();
      await database.stop();
    }
  });
});
