// Opens the company's accounts at boot, if there are sample invoices and no accounts.
import { Inject, Injectable, type OnApplicationBootstrap } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Repository } from 'typeorm';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { BankAccount } from './bank-account.entity.js';

export const ACCOUNTS = ['operations', 'payroll', 'taxes', 'reserve', 'refunds', 'rent'] as const;
export const OPENING_CENTS = 1_000_000;

@Injectable()
export class SampleAccounts implements OnApplicationBootstrap {
  constructor(
    @InjectRepository(BankAccount) private readonly accounts: Repository<BankAccount>,
    @Inject(appConfig.KEY) private readonly config: AppConfig,
  ) {}

  async onApplicationBootstrap(): Promise<void> {
    if (this.config.sampleInvoices === undefined || (await this.accounts.exists())) return;
    await openAccounts(this.accounts);
  }
}

export async function openAccounts(accounts: Repository<BankAccount>): Promise<void> {
  await accounts.insert(ACCOUNTS.map((id) => ({ id, cents: OPENING_CENTS })));
}
