import { LockTesting } from 'nestjs-distributed-lock/testing';

import { startBilling, type BillingFixture } from '../../test/billing-fixture.js';
import { BillingService } from '../billing/billing.service.js';
import { InvoicesService } from '../billing/invoices.service.js';
import { Reservations } from '../billing/reservations.js';
import { CardDeclinedError, GatewayUnreachableError } from '../gateway/payment-gateway.js';

LockTesting.setup();

let billing: BillingFixture;
beforeEach(async () => void (billing = await startBilling('READY')));
afterEach(() => billing.close());

/** Runs the steps and transactions of version 0.5, which are all but the reservation. */
async function begin() {
  jest
    .spyOn(billing.app.get(Reservations), 'reserveForCard')
    .mockResolvedValueOnce({ invoiceId: '42', amountMinor: 10_000n, currency: 'EUR', card: undefined });
  await expect(billing.app.get(BillingService).settle('42')).rejects.toMatchObject({
    code: expect.stringMatching(/^IDEMPOTENCY_/),
  });
}
const sentKeys = () => billing.gateway.charge.mock.calls.map(([charge]) => charge.idempotencyKey);

describe('a payment that has begun without a reservation', () => {
  it('keeps a void out after a timeout, and is finished with its key', async () => {
    billing.gateway.charge.mockRejectedValueOnce(new GatewayUnreachableError());
    await begin();
    await expect(billing.app.get(InvoicesService).void('42')).rejects.toThrow('being paid by card');
    expect(await LockTesting.recover()).toEqual([]);
    expect([(await billing.invoice()).status, sentKeys()]).toEqual(['SETTLED', ['payout:42', 'payout:42']]);
  });

  it.each(['charge', 'book'])('is booked and mailed after a crash after "%s"', async (step) => {
    LockTesting.interruptAfter(step);
    await begin();
    expect(await LockTesting.recover()).toEqual([]);
    expect([(await billing.invoice()).status, sentKeys()]).toEqual(['SETTLED', ['payout:42']]);
    expect(billing.mailer.send).toHaveBeenCalledTimes(1);
  });

  it('leaves no reservation after a crash after its decline', async () => {
    billing.gateway.charge.mockRejectedValueOnce(new CardDeclinedError('declined'));
    LockTesting.interruptAfter('decline');
    await begin();
    expect(await LockTesting.recover()).toEqual([]);
    await expect(billing.app.get(InvoicesService).void('42')).resolves.toMatchObject({ status: 'VOID' });
    expect(sentKeys()).toEqual(['payout:42']);
  });
});
