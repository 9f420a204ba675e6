// Inserts the due invoices of the file SAMPLE_INVOICES into an empty table at boot, so that there is something to pay.
import { readFile } from 'node:fs/promises';

import { Inject, Injectable, type OnApplicationBootstrap } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Repository } from 'typeorm';

import { Invoice } from '../billing/invoice.entity.js';
import { appConfig, type AppConfig } from '../config/app.config.js';
import { dueInvoicesIn } from './sample-file.js';

@Injectable()
export class SampleInvoices implements OnApplicationBootstrap {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    @Inject(appConfig.KEY) private readonly config: AppConfig,
  ) {}

  async onApplicationBootstrap(): Promise<void> {
    const file = this.config.sampleInvoices;
    if (file === undefined || (await this.invoices.exists())) return;
    const invoices = dueInvoicesIn(await readFile(file));
    await this.invoices.insert(invoices.map((invoice) => ({ ...invoice, status: 'READY' as const })));
  }
}
