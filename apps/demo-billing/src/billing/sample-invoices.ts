// Inserts the due invoices of the file SAMPLE_INVOICES into an empty table at boot, so that there is something to pay.
import { readFile } from 'node:fs/promises';

import { Inject, Injectable, type OnApplicationBootstrap } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { parse } from 'csv-parse/sync';
import { Repository } from 'typeorm';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { parseMoney } from '../money/money.js';
import { amountLeft, extraColumns, paymentCells } from './exported-payments.js';
import { statusReaderFor } from './exported-status.js';
import { Invoice } from './invoice.entity.js';

const COLUMNS = ['id', 'tenant', 'customer', 'amount', 'currency', 'due_date'] as const;
type SampleRow = Record<(typeof COLUMNS)[number], string>;

@Injectable()
export class SampleInvoices implements OnApplicationBootstrap {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    @Inject(appConfig.KEY) private readonly config: AppConfig,
  ) {}

  async onApplicationBootstrap(): Promise<void> {
    const file = this.config.sampleInvoices;
    if (file === undefined || (await this.invoices.exists())) return;
    const rows = parse<SampleRow>(await readFile(file), { columns: true, bom: true, skip_empty_lines: true });
    const invoices = rows.filter(isDue).map(invoiceOf);
    await this.invoices.insert(invoices.filter(({ amountMinor }) => amountMinor > 0n));
  }
}

function invoiceOf(row: SampleRow) {
  const { id, tenant, customer, amount, currency, due_date: dueDate } = row;
  const columns = extraColumns(Object.keys(row), (header) => COLUMNS.some((each) => each === header));
  const amountMinor = amountLeft(parseMoney(amount, currency), paymentCells(columns, Object.values(row)));
  return { id, tenant, customer, amountMinor, currency, dueDate, status: 'READY' as const };
}

function isDue(row: SampleRow): boolean {
  return Object.entries(row).every(([header, cell]) => statusReaderFor(header)?.(cell) ?? true);
}
