import { Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Repository } from 'typeorm';

import { Invoice } from '../../../demo-billing/src/billing/invoice.entity.js';
import { ReceiptMailer } from '../../../demo-billing/src/billing/receipt-mailer.js';
import { receiptFor } from '../../../demo-billing/src/billing/receipt.js';
import { PaymentGateway } from '../../../demo-billing/src/gateway/payment-gateway.js';
import { BareTtlLock } from './bare-ttl-lock.js';

/** The same work as the billing service's, under a lock with a time to live and nothing else. Do not copy. */
@Injectable()
export class UnsafeBillingService {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly gateway: PaymentGateway,
    private readonly mailer: ReceiptMailer,
    private readonly lock: BareTtlLock,
  ) {}

  settle(id: string): Promise<Invoice> {
    return this.lock.run(`invoice:${id}`, async () => {
      const invoice = await this.invoices.findOneByOrFail({ id });
      if (invoice.status === 'SETTLED') return invoice;
      const { chargeId } = await this.gateway.charge({
        invoiceId: id,
        amountMinor: invoice.amountMinor,
        currency: invoice.currency,
      });
      const settled = { status: 'SETTLED', settledAt: new Date().toISOString(), chargeId } as const;
      await this.invoices.manager.transaction((manager) => manager.update(Invoice, { id }, settled));
      await this.mailer.send(receiptFor({ ...invoice, ...settled }));
      return { ...invoice, ...settled };
    });
  }
}
