import { Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Repository } from 'typeorm';

import { Invoice } from '../../../demo-billing/src/billing/invoice.entity.js';
import { PayoutGateway } from '../../../demo-billing/src/gateway/payout-gateway.js';
import { BareTtlLock } from './bare-ttl-lock.js';

/** The same work as the billing service's, under a lock with a time to live and nothing else. Do not copy. */
@Injectable()
export class UnsafeBillingService {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly gateway: PayoutGateway,
    private readonly lock: BareTtlLock,
  ) {}

  settle(id: string): Promise<Invoice> {
    return this.lock.run(`invoice:${id}`, async () => {
      const invoice = await this.invoices.findOneByOrFail({ id });
      if (invoice.status === 'SETTLED') return invoice;
      await this.gateway.send({
        invoiceId: id,
        amountMinor: invoice.amountMinor,
        currency: invoice.currency,
      });
      const settled = { status: 'SETTLED', settledAt: new Date().toISOString() } as const;
      await this.invoices.update({ id }, settled);
      return { ...invoice, ...settled };
    });
  }
}
