import { IdempotencyService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { startBilling, type BillingFixture } from '../../test/billing-fixture.js';
import { CardDeclinedError, GatewayUnreachableError } from '../gateway/payment-gateway.js';
import { RefundsService } from './refunds.service.js';

LockTesting.setup(); // or once for all specs, in Jest's setupFilesAfterEnv

describe('RefundsService', () => {
  let billing: BillingFixture;
  afterEach(() => billing.close());

  const refund = (refundId: string, amountMinor: bigint) =>
    billing.app.get(RefundsService).refund('42', refundId, { amountMinor, currency: 'EUR' });
  const sums = async () => {
    const { refundedMinor, refundPendingMinor } = await billing.invoice();
    return { refunded: Number(refundedMinor), pending: Number(refundPendingMinor) };
  };

  it.each(['reserve', 'refund', 'book'])('refunds and books once after a crash after "%s"', async (step) => {
    billing = await startBilling('SETTLED');
    LockTesting.interruptAfter(step);
    await expect(refund('a', 6_000n)).rejects.toMatchObject({ code: 'IDEMPOTENCY_LEASE_LOST' });
    expect(await LockTesting.recover()).toEqual([]);
    expect(await sums()).toEqual({ refunded: 6_000, pending: 0 });
    expect(billing.gateway.refund).toHaveBeenCalledTimes(1);
  });

  it('counts a refund with an unknown outcome against the next one', async () => {
    billing = await startBilling('SETTLED');
    billing.gateway.refund.mockRejectedValueOnce(new GatewayUnreachableError());
    await expect(refund('a', 6_000n)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
    await expect(refund('b', 6_000n)).rejects.toThrow('Only 40.00 EUR');
    expect(await LockTesting.recover()).toEqual([]);
    expect(await sums()).toEqual({ refunded: 6_000, pending: 0 });
  });

  it('releases the amount of a declined refund', async () => {
    billing = await startBilling('SETTLED');
    billing.gateway.refund.mockRejectedValueOnce(new CardDeclinedError('closed'));
    await expect(refund('a', 6_000n)).rejects.toThrow(CardDeclinedError);
    expect(await sums()).toEqual({ refunded: 0, pending: 0 });
    await refund('a', 6_000n);
    expect(await sums()).toEqual({ refunded: 6_000, pending: 0 });
  });

  it('releases the amount once after a crash after the release', async () => {
    billing = await startBilling('SETTLED');
    billing.gateway.refund.mockRejectedValueOnce(new CardDeclinedError('closed'));
    LockTesting.interruptAfter('release');
    await expect(refund('a', 6_000n)).rejects.toMatchObject({ code: 'IDEMPOTENCY_LEASE_LOST' });
    expect(await LockTesting.recover()).toEqual([]);
    expect(await sums()).toEqual({ refunded: 0, pending: 0 });
  });

  it('leaves nothing reserved after an operator has found that a refund never arrived', async () => {
    billing = await startBilling('SETTLED', { gatewayHasKeys: false });
    billing.gateway.refund.mockRejectedValueOnce(new GatewayUnreachableError());
    await expect(refund('a', 6_000n)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
    await billing.app.get(IdempotencyService).resolveStep('refund:42:a', 'refund', 'no-effect');
    expect(await LockTesting.recover()).toEqual([]);
    expect(await sums()).toEqual({ refunded: 6_000, pending: 0 });
  });
});
