// Pays each invoice once, for the payments controller and for queue consumers.
import { Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { IdempotencyKey, Idempotent, LockContext, Locked } from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { PayoutGateway } from '../gateway/payout-gateway.js';
import { Invoice } from './invoice.entity.js';
import { receiptFor, type Receipt } from './receipt.js';

@Injectable()
export class BillingService {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly gateway: PayoutGateway,
    private readonly lock: LockContext,
  ) {}

  /** Callers pass only `id`. The library fills in `key`. */
  @Idempotent('payout:<id>') // a retry gets the stored receipt
  @Locked('invoice:<id>') // one call per invoice, across all replicas
  async settle(id: string, @IdempotencyKey() key?: string): Promise<Receipt> {
    const invoice = await this.invoices.findOneByOrFail({ id });
    if (invoice.status === 'SETTLED') return receiptFor(invoice); // an earlier attempt died after its write
    await this.gateway.send({
      invoiceId: id,
      amountMinor: invoice.amountMinor,
      currency: invoice.currency,
      idempotencyKey: key, // the same in every attempt, so the gateway charges once
      fencingToken: this.lock.token, // throws if the lock is lost; the gateway rejects a stale token
    });
    const settled = { status: 'SETTLED', settledAt: new Date().toISOString() } as const;
    await this.invoices.update({ id }, settled); // the database rejects it if the lock has a newer owner
    return receiptFor({ ...invoice, ...settled });
  }
}
