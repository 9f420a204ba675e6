// Pays out through a bank that has no idempotency keys. It needs none, because each transfer is sent once.
import { ConflictException, Injectable, NotFoundException } from '@nestjs/common';
import { lockKey, type KeyInput } from 'nestjs-distributed-lock';
import type { EntityManager } from 'typeorm';

import { requireRow } from '../database/require-row.js';
import { PaymentFlow, type ProviderReport } from '../pending-payments/payment-flow.js';
import { ProviderClient } from '../provider/provider-client.js';
import { BankAccount } from './bank-account.entity.js';
import { Payout } from './payout.entity.js';

const AccountKey = lockKey('account:<id>');

@Injectable()
export class Payouts extends PaymentFlow<Payout> {
  protected readonly entity = Payout;

  constructor(private readonly provider: ProviderClient) {
    super();
  }

  protected lockOf(id: string): KeyInput {
    return AccountKey({ id });
  }

  protected async reserve(manager: EntityManager, { subjectId: id, cents }: Payout): Promise<void> {
    const account = await manager.findOneBy(BankAccount, { id });
    if (!account) throw new NotFoundException(`There is no account ${id}.`);
    if (account.cents < cents) throw new ConflictException(`The account ${id} has too little money.`);
    requireRow(await manager.decrement(BankAccount, { id }, 'cents', cents), `Account ${id}`);
  }

  /** The reservation has debited the account already. */
  protected confirm(): Promise<void> {
    return Promise.resolve();
  }

  protected async release(manager: EntityManager, { subjectId: id, cents }: Payout): Promise<void> {
    requireRow(await manager.increment(BankAccount, { id }, 'cents', cents), `Account ${id}`);
  }

  protected override reverse(manager: EntityManager, row: Payout): Promise<void> {
    return this.release(manager, row);
  }

  protected send({ id: reference, subjectId, iban, cents }: Payout): Promise<ProviderReport> {
    const money = { amountMinor: String(cents), currency: 'EUR' };
    return this.provider.create({
      kind: 'transfer',
      reference,
      description: `Payout from ${subjectId}`,
      iban,
      ...money,
    });
  }

  protected find({ id }: Payout): Promise<ProviderReport | null> {
    return this.provider.find(id);
  }
}
