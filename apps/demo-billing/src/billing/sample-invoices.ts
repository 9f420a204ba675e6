// Inserts the due invoices of the file SAMPLE_INVOICES into an empty table at boot, so that there is something to pay.
import { readFile } from 'node:fs/promises';

import { Inject, Injectable, type OnApplicationBootstrap } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { parse } from 'csv-parse/sync';
import { Repository } from 'typeorm';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { parseMoney } from '../money/money.js';
import { statusReaderFor } from './exported-status.js';
import { Invoice } from './invoice.entity.js';

type SampleRow = Record<'id' | 'tenant' | 'customer' | 'amount' | 'currency' | 'due_date', string>;

@Injectable()
export class SampleInvoices implements OnApplicationBootstrap {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    @Inject(appConfig.KEY) private readonly config: AppConfig,
  ) {}

  async onApplicationBootstrap(): Promise<void> {
    const file = this.config.sampleInvoices;
    if (file === undefined || (await this.invoices.exists())) return;
    const rows = parse<SampleRow>(await readFile(file), { columns: true }).filter(isDue);
    await this.invoices.insert(
      rows.map(({ id, tenant, customer, amount, currency, due_date: dueDate }) => ({
        id,
        tenant,
        customer,
        ...parseMoney(amount, currency),
        dueDate,
        status: 'READY' as const,
      })),
    );
  }
}

function isDue(row: SampleRow): boolean {
  return Object.entries(row).every(([header, cell]) => statusReaderFor(header)?.(cell) ?? true);
}
