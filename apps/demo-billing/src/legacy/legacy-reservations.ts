// Finishes the card payments that version 0.5 of this application has begun without a reservation. A new application
// needs neither this file nor the column `wasReserved`.
import { ConflictException, Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { IdempotencyService, lockKey, type Attempt } from 'nestjs-distributed-lock';
import { Repository, type EntityManager } from 'typeorm';

import { Invoice } from '../billing/invoice.entity.js';
import { Reservations } from '../billing/reservations.js';
import { requireRow } from '../database/require-row.js';
import type { ChargeRequest } from '../gateway/payment-gateway.js';

const CardPaymentKey = lockKey('payout:<id>');

@Injectable()
export class LegacyReservations extends Reservations {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly idempotency: IdempotencyService,
  ) {
    super();
  }

  /** An old call cannot reserve now, because a rerun must run the same steps and transactions as the first run. */
  override async reserveForCard(
    id: string,
    card: string | undefined,
    attempt: Attempt<EntityManager>,
  ): Promise<ChargeRequest | null> {
    if (attempt.takenOver || attempt.resumed) {
      const { wasReserved, status, amountMinor, currency } = await this.invoices.findOneByOrFail({ id });
      const isPayable =
        status === 'READY' || status === 'DECLINED' || (status === 'SETTLED' && attempt.resumed);
      if (isPayable && !wasReserved) return { invoiceId: id, amountMinor, currency, card };
    }
    return super.reserveForCard(id, card, attempt);
  }

  /** An old charge does not show in the invoice, so a checkout or a void must look for its call. */
  override async requireDue(manager: EntityManager, id: string): Promise<void> {
    await super.requireDue(manager, id);
    const key = CardPaymentKey({ id });
    const record = await this.idempotency.inspect(key);
    if (!record) return;
    if (
      record.state === 'running' ||
      (await this.idempotency.unfinished()).some((call) => call.key === key)
    ) {
      throw new ConflictException(`Invoice ${id} is being paid by card.`);
    }
  }

  protected override async markCharging(manager: EntityManager, id: string): Promise<void> {
    const reserved = { status: 'CHARGING', wasReserved: true } as const;
    requireRow(await manager.update(Invoice, { id }, reserved), `Invoice ${id}`);
  }
}
