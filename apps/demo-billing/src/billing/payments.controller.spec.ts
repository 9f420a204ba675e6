import { Test } from '@nestjs/testing';
import { getRepositoryToken } from '@nestjs/typeorm';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { BillingService } from './billing.service.js';
import { InvoiceOwnerGuard } from './invoice-owner.guard.js';
import { Invoice } from './invoice.entity.js';
import { PaymentsController } from './payments.controller.js';
import { RefundsService } from './refunds.service.js';

LockTesting.setup(); // or once for all specs, in Jest's setupFilesAfterEnv

describe('PaymentsController', () => {
  it('returns the receipt of the invoice', async () => {
    const billing = { settle: async (invoiceId: string) => ({ invoiceId }) };
    const module = await Test.createTestingModule({
      controllers: [PaymentsController],
      providers: [
        { provide: BillingService, useValue: billing },
        { provide: RefundsService, useValue: {} },
        { provide: getRepositoryToken(Invoice), useValue: {} },
      ],
    })
      .overrideGuard(InvoiceOwnerGuard)
      .useValue({ canActivate: () => true })
      .compile();

    await expect(module.get(PaymentsController).pay('42')).resolves.toEqual({ invoiceId: '42' });
  });
});
