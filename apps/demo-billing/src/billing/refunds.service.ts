// Refunds a part of a paid invoice, for the payments controller.
import assert from 'node:assert/strict';

import { ConflictException, Inject, Injectable } from '@nestjs/common';
import { CurrentAttempt, Idempotent, LockContext, Locked, type Attempt } from 'nestjs-distributed-lock';
import type { EntityManager } from 'typeorm';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { gatewayStep, isRefusal } from '../gateway/gateway-steps.js';
import { PaymentGateway } from '../gateway/payment-gateway.js';
import { formatMoney, type Money } from '../money/money.js';
import { Invoice } from './invoice.entity.js';
import type { RefundDto } from './payment.dto.js';

@Injectable()
export class RefundsService {
  constructor(
    private readonly gateway: PaymentGateway,
    private readonly lock: LockContext,
    @Inject(appConfig.KEY) private readonly config: AppConfig,
  ) {}

  /**
   * The amount is reserved first. After a timeout the lock is free again, and the next refund must count this one.
   * Each transaction adds to a sum, and commits once however often the method runs.
   *
   * @throws {ConflictException} the invoice is not paid, or less than this amount is left
   * @throws {CardDeclinedError} nothing was refunded
   */
  @Idempotent('refund:<id>:<refundId>', { recover: true })
  @Locked('invoice:<id>')
  async refund(
    id: string,
    refundId: string,
    money: Money,
    @CurrentAttempt() attempt?: Attempt<EntityManager>,
  ): Promise<RefundDto> {
    assert(attempt); // the library fills it in
    const { amountMinor } = money;
    const change = (name: string, apply: (invoice: Invoice) => void): Promise<void> =>
      attempt.transaction(name, async (manager) => {
        const invoice = await manager.findOneByOrFail(Invoice, { id });
        apply(invoice);
        await manager.save(invoice);
      });

    await change('reserve', (invoice) => {
      requireRefundable(invoice, amountMinor);
      invoice.refundPendingMinor += amountMinor;
    });
    const fencingToken = this.lock.token;
    await attempt
      .step(
        'refund',
        { invoiceId: id, ...money },
        (input, idempotencyKey) => this.gateway.refund({ ...input, idempotencyKey, fencingToken }),
        gatewayStep<void>(this.config),
      )
      .catch(async (error: unknown) => {
        if (isRefusal(error))
          await change('release', (invoice) => (invoice.refundPendingMinor -= amountMinor));
        throw error;
      });
    await change('book', (invoice) => {
      invoice.refundPendingMinor -= amountMinor;
      invoice.refundedMinor += amountMinor;
    });
    return { invoiceId: id, refundId, amount: formatMoney(money) };
  }
}

function requireRefundable(invoice: Invoice, amountMinor: bigint): void {
  const { id, status, currency, refundedMinor, refundPendingMinor } = invoice;
  if (status !== 'SETTLED') throw new ConflictException(`Invoice ${id} is not paid.`);
  const left = { amountMinor: invoice.amountMinor - refundedMinor - refundPendingMinor, currency };
  if (amountMinor > left.amountMinor) {
    throw new ConflictException(`Only ${formatMoney(left)} of invoice ${id} is left to refund.`);
  }
}
