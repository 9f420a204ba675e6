import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { DataSource } from 'typeorm';

import { appConfig } from '../config/app.config.js';
import { sqliteConnection } from '../database/connection.js';
import { Invoice } from '../billing/invoice.entity.js';
import { SampleInvoices } from './sample-invoices.js';

it.each([
  ['Status', ['paid', 'open', 'void'], { id: 'open', amountMinor: 100n }],
  ['Amount paid', ['1.00', '0.40'], { id: '0.40', amountMinor: 60n }],
])('inserts only what is due by the column %s', async (header, cells, due) => {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  const db = new DataSource({ ...sqliteConnection(':memory:'), entities: [Invoice], synchronize: true });
  await db.initialize();
  try {
    const sampleInvoices = join(folder, 'invoices.csv');
    const rows = cells.map((cell) => `${cell},t,c,1.00,EUR,2025-01-01,${cell}`);
    writeFileSync(
      sampleInvoices,
      [`id,tenant,customer,amount,currency,due_date,${header}`, ...rows].join('\n'),
    );
    const invoices = db.getRepository(Invoice);
    await new SampleInvoices(invoices, { ...appConfig(), sampleInvoices }).onApplicationBootstrap();
    expect(await invoices.find()).toMatchObject([due]);
  } finally {
    await db.destroy();
    rmSync(folder, { recursive: true });
  }
});
