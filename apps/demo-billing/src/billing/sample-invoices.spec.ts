import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { DataSource } from 'typeorm';

import { appConfig } from '../config/app.config.js';
import { sqliteConnection } from '../database/connection.js';
import { Invoice } from './invoice.entity.js';
import { SampleInvoices } from './sample-invoices.js';

it('inserts no invoice that its file calls paid or void', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  const db = new DataSource({ ...sqliteConnection(':memory:'), entities: [Invoice], synchronize: true });
  await db.initialize();
  try {
    const sampleInvoices = join(folder, 'invoices.csv');
    const rows = ['paid', 'open', 'void'].map((status) => `${status},t,c,1.00,EUR,2025-01-01,${status}`);
    writeFileSync(sampleInvoices, ['id,tenant,customer,amount,currency,due_date,Status', ...rows].join('\n'));
    const invoices = db.getRepository(Invoice);
    await new SampleInvoices(invoices, { ...appConfig(), sampleInvoices }).onApplicationBootstrap();
    expect(await invoices.find()).toMatchObject([{ id: 'open' }]);
  } finally {
    await db.destroy();
    rmSync(folder, { recursive: true });
  }
});
