import { Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Repository } from 'typeorm';

import { BankAccount } from '../../../demo-billing/src/bank/bank-account.entity.js';
import { BareTtlLock } from './bare-ttl-lock.js';

/** The same transfer as that of the bank, under two locks with a time to live and nothing else. Do not copy. */
@Injectable()
export class UnsafeTransfersService {
  constructor(
    @InjectRepository(BankAccount) private readonly accounts: Repository<BankAccount>,
    private readonly lock: BareTtlLock,
  ) {}

  transfer(from: string, to: string, cents: number): Promise<void> {
    const [first, second] = [from, to].sort();
    return this.lock.run(`account:${first}`, () =>
      this.lock.run(`account:${second}`, async () => {
        const payer = await this.accounts.findOneBy({ id: from });
        const payee = await this.accounts.findOneBy({ id: to });
        if (!payer || !payee || payer.cents < cents) return;
        payer.cents -= cents;
        payee.cents += cents;
        await this.accounts.save([payer, payee]);
      }),
    );
  }
}
