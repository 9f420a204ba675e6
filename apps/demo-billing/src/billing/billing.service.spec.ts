import { IdempotencyService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { unfenced } from 'nestjs-distributed-lock/typeorm';

import { startBilling, type BillingFixture } from '../../test/billing-fixture.js';
import {
  CardDeclinedError,
  GatewayUnreachableError,
  RequestRejectedError,
} from '../gateway/payment-gateway.js';
import { BillingService } from './billing.service.js';

LockTesting.setup(); // or once for all specs, in Jest's setupFilesAfterEnv

describe('BillingService', () => {
  let billing: BillingFixture;
  afterEach(() => billing.close());

  const settle = (card?: string) => billing.app.get(BillingService).settle('42', card);
  const sentKeys = () => billing.gateway.charge.mock.calls.map(([charge]) => charge.idempotencyKey);

  describe('at a gateway with idempotency keys', () => {
    beforeEach(async () => void (billing = await startBilling('READY')));

    it('charges with the fencing token of the lock, books the payment and mails the receipt', async () => {
      const receipt = await settle();
      expect(receipt).toMatchObject({ invoiceId: '42', amount: '100.00 EUR' });
      expect(billing.gateway.charge.mock.calls).toMatchObject([
        [
          {
            amountMinor: 10_000n,
            fencingToken: LockTesting.tokenOf('invoice:42'),
            idempotencyKey: 'payout:42',
          },
        ],
      ]);
      expect(await billing.invoice()).toMatchObject({ status: 'SETTLED', chargeId: 'ch_1' });
      expect(billing.mailer.send.mock.calls).toEqual([[receipt]]);
    });

    it('reports no success if the booking matches no row', async () => {
      billing.gateway.charge.mockImplementationOnce(async () => {
        await billing.invoices.delete({ id: '42' });
        return { chargeId: 'ch_1' };
      });
      await expect(settle()).rejects.toMatchObject({
        code: 'IDEMPOTENCY_UNFINISHED',
        cause: { message: expect.stringContaining('Invoice 42 was not updated') },
      });
      expect(billing.mailer.send).not.toHaveBeenCalled();
    });

    it.each(['ch_1', { id: 'ch_1' }, null])(
      "books nothing for an operator's result %j, and then the corrected one",
      async (wrong) => {
        const calls = billing.app.get(IdempotencyService);
        billing.gateway.charge.mockRejectedValueOnce(new GatewayUnreachableError());
        await expect(settle()).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
        await calls.resolveStep('payout:42', 'charge', { completed: wrong });
        expect(await LockTesting.recover()).toMatchObject([
          { step: 'charge', lastError: expect.stringContaining('{"chargeId":') },
        ]);
        expect(await billing.invoice()).toMatchObject({ status: 'CHARGING' });
        expect(billing.mailer.send).not.toHaveBeenCalled();

        await calls.resolveStep('payout:42', 'charge', { completed: { chargeId: 'ch_1' } });
        expect(await LockTesting.recover()).toEqual([]);
        expect(await billing.invoice()).toMatchObject({ status: 'SETTLED', chargeId: 'ch_1' });
        expect(sentKeys()).toHaveLength(1);
      },
    );

    it('returns the stored receipt to a retry', async () => {
      const receipt = await settle();
      await expect(settle()).resolves.toEqual(receipt);
      expect(sentKeys()).toHaveLength(1);
    });

    it('finishes a payment after a timeout without a retry, with the same key', async () => {
      billing.gateway.charge.mockRejectedValueOnce(new GatewayUnreachableError());
      await expect(settle()).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      await expect(settle('another card')).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      expect(await LockTesting.recover()).toEqual([]);
      expect(sentKeys()).toEqual(['payout:42', 'payout:42']);
      expect(await billing.invoice()).toMatchObject({ status: 'SETTLED' });
    });

    it.each(['reserve', 'charge', 'book', 'receipt'])(
      'charges and mails once after a crash after "%s"',
      async (step) => {
        LockTesting.interruptAfter(step);
        await expect(settle()).rejects.toMatchObject({ code: 'IDEMPOTENCY_LEASE_LOST' });
        expect(await LockTesting.recover()).toEqual([]);
        expect(sentKeys()).toHaveLength(1);
        expect(await billing.invoice()).toMatchObject({ status: 'SETTLED' });
        expect(billing.mailer.send.mock.calls).toEqual([[await settle()]]);
      },
    );

    it('books a decline, and charges the next card under a new key', async () => {
      billing.gateway.charge.mockRejectedValueOnce(new CardDeclinedError('declined'));
      await expect(settle('bad')).rejects.toThrow(CardDeclinedError);
      expect(await billing.invoice()).toMatchObject({ status: 'DECLINED' });
      await settle('good');
      expect(sentKeys()).toEqual(['payout:42', 'payout:42#2']);
      expect(await billing.invoice()).toMatchObject({ status: 'SETTLED' });
    });

    it('keeps the invoice reserved while the charge is unknown, and releases it after a rejected request', async () => {
      billing.gateway.charge
        .mockRejectedValueOnce(new RequestRejectedError())
        .mockRejectedValueOnce(new GatewayUnreachableError());
      await expect(settle()).rejects.toThrow(RequestRejectedError);
      expect(await billing.invoice()).toMatchObject({ status: 'READY' });
      await expect(settle()).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      expect(await billing.invoice()).toMatchObject({ status: 'CHARGING' });
    });

    it('does not charge an invoice that another call has left reserved', async () => {
      await unfenced('the record of its payment is lost', () =>
        billing.invoices.update({ id: '42' }, { status: 'CHARGING' }),
      );
      await expect(settle()).rejects.toThrow('Invoice 42 is CHARGING.');
      expect(sentKeys()).toEqual([]);
    });

    it.each([
      ['it loses its lock', () => LockTesting.lose('invoice:42')],
      [
        'its release fails',
        async () => {
          const beforeUpdate = jest.fn().mockRejectedValueOnce(new Error('The database is down'));
          billing.invoices.manager.dataSource.subscribers.push({ beforeUpdate });
        },
      ],
    ])('releases the invoice of a declined call although %s', async (_, fault) => {
      billing.gateway.charge
        .mockRejectedValue(new CardDeclinedError('declined'))
        .mockImplementationOnce(async () => {
          await fault();
          throw new CardDeclinedError('declined');
        });
      await expect(settle('bad')).rejects.toMatchObject({ outcome: 'unknown' });
      expect(await LockTesting.recover()).toEqual([]);
      expect(await billing.invoice()).toMatchObject({ status: 'DECLINED' });
    });

    it('finishes a payment whose charge has had no effect, according to an operator', async () => {
      billing.gateway.charge.mockRejectedValueOnce(new GatewayUnreachableError());
      await expect(settle()).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      await billing.app.get(IdempotencyService).resolveStep('payout:42', 'charge', 'no-effect');
      await settle();
      expect(await billing.invoice()).toMatchObject({ status: 'SETTLED' });
    });

    it('ends a declined call after a crash after its release', async () => {
      billing.gateway.charge.mockRejectedValueOnce(new CardDeclinedError('declined'));
      LockTesting.interruptAfter('decline');
      await expect(settle('bad')).rejects.toMatchObject({ code: 'IDEMPOTENCY_LEASE_LOST' });
      expect(await LockTesting.recover()).toEqual([]);
      expect([(await billing.invoice()).status, sentKeys()]).toEqual(['DECLINED', ['payout:42']]);
    });

    it('books a decline that only the recovery sees', async () => {
      billing.gateway.charge
        .mockRejectedValueOnce(new GatewayUnreachableError())
        .mockRejectedValueOnce(new CardDeclinedError('declined'));
      await expect(settle('bad')).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      expect(await LockTesting.recover()).toEqual([]);
      expect(await billing.invoice()).toMatchObject({ status: 'DECLINED' });
      await expect(settle('good')).resolves.toMatchObject({ invoiceId: '42' });
    });

    it('does not charge after it has lost the lock', async () => {
      billing.invoices.manager.dataSource.subscribers.push({
        afterTransactionCommit: () => LockTesting.lose('invoice:42'),
      });
      await expect(settle()).rejects.toMatchObject({ code: 'LEASE_LOST' });
      expect(sentKeys()).toEqual([]);
    });
  });

  describe('at a gateway without idempotency keys', () => {
    it('leaves a crash during the charge to an operator, and books what the operator has found', async () => {
      billing = await startBilling('READY', { gatewayHasKeys: false });
      LockTesting.interruptAfter('charge', { outcome: 'unknown' });
      await expect(settle()).rejects.toMatchObject({ code: 'IDEMPOTENCY_LEASE_LOST' });
      const calls = await LockTesting.recover();
      expect(calls).toMatchObject([{ reason: 'unknown-step', step: 'charge' }]);
      await expect(settle()).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });

      await billing.app
        .get(IdempotencyService)
        .resolveStep('payout:42', 'charge', { completed: { chargeId: 'ch_9' } });
      expect(await LockTesting.recover()).toEqual([]);
      expect(await billing.invoice()).toMatchObject({ status: 'SETTLED', chargeId: 'ch_9' });
      expect(sentKeys()).toHaveLength(1);
    });
  });
});
