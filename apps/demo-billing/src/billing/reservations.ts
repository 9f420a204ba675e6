// Keeps a card payment, a checkout and a void of one invoice apart. No lock is held between two attempts of a payment,
// so the invoice's status has to do that. Call these methods under the invoice's lock.
import { ConflictException, Injectable } from '@nestjs/common';
import type { Attempt } from 'nestjs-distributed-lock';
import type { EntityManager } from 'typeorm';

import { requireRow } from '../database/require-row.js';
import type { ChargeRequest } from '../gateway/payment-gateway.js';
import { Invoice, type InvoiceStatus } from './invoice.entity.js';

@Injectable()
export class Reservations {
  /**
   * Marks the invoice as `CHARGING`, and returns the input of its charge. Returns null if it is paid.
   *
   * @throws {ConflictException} the invoice is void, or another payment has reserved it
   */
  reserveForCard(
    id: string,
    card: string | undefined,
    attempt: Attempt<EntityManager>,
  ): Promise<ChargeRequest | null> {
    return attempt.transaction('reserve', async (manager) => {
      const { status, amountMinor, currency } = await manager.findOneByOrFail(Invoice, { id });
      if (status === 'SETTLED') return null;
      requireDueStatus(id, status);
      await this.markCharging(manager, id);
      // Older replicas take the card from this result. In a new application, leave it out, as the payment guide does.
      return { invoiceId: id, amountMinor, currency, card };
    });
  }

  /** @throws {ConflictException} the invoice is paid or void, or a payment has reserved it */
  async requireDue(manager: EntityManager, id: string): Promise<void> {
    const { status } = await manager.findOneByOrFail(Invoice, { id });
    requireDueStatus(id, status);
  }

  protected async markCharging(manager: EntityManager, id: string): Promise<void> {
    requireRow(await manager.update(Invoice, { id }, { status: 'CHARGING' }), `Invoice ${id}`);
  }
}

function requireDueStatus(id: string, status: InvoiceStatus): void {
  if (status !== 'READY' && status !== 'DECLINED') throw new ConflictException(`Invoice ${id} is ${status}.`);
}
