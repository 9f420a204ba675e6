import { Test } from '@nestjs/testing';
import { getRepositoryToken } from '@nestjs/typeorm';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { GatewayUnreachableError, PayoutGateway } from '../gateway/payout-gateway.js';
import { BillingService } from './billing.service.js';
import { Invoice } from './invoice.entity.js';

LockTesting.setup(); // or once for all specs, in Jest's setupFilesAfterEnv

describe('BillingService', () => {
  const invoice = { id: '42', amountMinor: 1250n, currency: 'EUR', status: 'READY', settledAt: null };
  const invoices = { findOneByOrFail: jest.fn(), update: jest.fn() };
  const gateway = { send: jest.fn() };
  let service: BillingService;

  beforeEach(async () => {
    jest.resetAllMocks();
    invoices.findOneByOrFail.mockResolvedValue(invoice);
    const module = await Test.createTestingModule({
      providers: [
        BillingService,
        { provide: getRepositoryToken(Invoice), useValue: invoices },
        { provide: PayoutGateway, useValue: gateway },
      ],
    }).compile();
    service = module.get(BillingService);
  });

  it('charges with the fencing token of the lock, and marks the invoice as settled', async () => {
    await expect(service.settle('42')).resolves.toMatchObject({ invoiceId: '42', amount: '12.50 EUR' });
    expect(gateway.send.mock.calls).toMatchObject([
      [{ amountMinor: 1250n, fencingToken: LockTesting.tokenOf('invoice:42') }],
    ]);
    expect(invoices.update.mock.calls).toMatchObject([[{ id: '42' }, { status: 'SETTLED' }]]);
  });

  it('returns the stored receipt to a retry', async () => {
    const receipt = await service.settle('42');
    await expect(service.settle('42')).resolves.toEqual(receipt);
    expect(gateway.send).toHaveBeenCalledTimes(1);
  });

  it('repeats the idempotency key after a gateway timeout', async () => {
    gateway.send.mockRejectedValueOnce(new GatewayUnreachableError());
    await expect(service.settle('42')).rejects.toThrow(GatewayUnreachableError);
    await service.settle('42');
    const [first, second] = gateway.send.mock.calls.map(([charge]) => charge.idempotencyKey);
    expect([typeof first, second]).toEqual(['string', first]);
  });

  it('does not charge after it has lost the lock', async () => {
    invoices.findOneByOrFail.mockImplementation(async () => {
      await LockTesting.lose('invoice:42');
      return invoice;
    });
    await expect(service.settle('42')).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(gateway.send).not.toHaveBeenCalled();
  });
});
