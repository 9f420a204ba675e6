// Pays an invoice on the provider's page.
import { Injectable } from '@nestjs/common';
import { lockKey, type KeyInput } from 'nestjs-distributed-lock';
import type { EntityManager } from 'typeorm';

import { Invoice, type InvoiceStatus } from '../billing/invoice.entity.js';
import { Reservations } from '../billing/reservations.js';
import { PaymentFlow, type ProviderReport } from '../pending-payments/payment-flow.js';
import { ProviderClient } from '../provider/provider-client.js';
import { Checkout } from './checkout.entity.js';
import { isInReview } from './result-page.js';

const InvoiceKey = lockKey('invoice:<id>');

@Injectable()
export class Checkouts extends PaymentFlow<Checkout> {
  protected readonly entity = Checkout;
  protected override readonly callerRetries = true;

  constructor(
    private readonly reservations: Reservations,
    private readonly provider: ProviderClient,
  ) {
    super();
  }

  /**
   * Cancels the invoice's pending checkout, and starts a new one. If a checkout with this `requestId` already exists,
   * the request is a retry, and nothing is cancelled.
   *
   * @throws {ConflictException} the invoice is paid, void or still reserved
   */
  async open(subjectId: string, requestId: string): Promise<Checkout> {
    // Read the pending checkout before checking whether `requestId` is new. In the other order, the second request of a
    // double click could cancel the checkout that the first has just created.
    const pending = await this.pendingOf(subjectId);
    if (pending && !(await this.db.manager.existsBy(Checkout, { subjectId, requestId })))
      await this.cancel(pending.id);
    const { amountMinor, currency } = await this.db.manager.findOneByOrFail(Invoice, { id: subjectId });
    // An invoice's amount never changes, so it is safe to read it without the lock.
    return this.start({ subjectId, requestId, amountMinor, currency });
  }

  /** Starts the next try after a failed checkout, or returns the one that is already pending or paid. */
  async openAfter({ id, subjectId }: Checkout): Promise<Checkout> {
    const requestId = `retry-of-${id}`;
    const earlier = await this.db.manager.findOneBy(Checkout, { subjectId, requestId });
    // The provider may have a result that has not reached this application yet.
    const next = earlier && (await this.settle(earlier.id).catch(() => earlier));
    const hasFailed = next?.status === 'FAILED' || next?.status === 'NOT_RECEIVED';
    return hasFailed && !isInReview(next) ? this.openAfter(next) : this.open(subjectId, requestId);
  }

  pendingOf(subjectId: string): Promise<Checkout | null> {
    return this.db.manager.findOneBy(Checkout, { subjectId, status: 'PENDING' });
  }

  async invoiceStatusOf({ subjectId: id }: Checkout): Promise<InvoiceStatus> {
    return (await this.db.manager.findOneByOrFail(Invoice, { id })).status;
  }

  protected override isHosted(): boolean {
    return true;
  }

  protected lockOf(id: string): KeyInput {
    return InvoiceKey({ id });
  }

  protected async reserve(manager: EntityManager, { subjectId: id }: Checkout): Promise<void> {
    await this.reservations.requireDue(manager, id);
    await manager.update(Invoice, { id }, { status: 'IN_CHECKOUT' });
  }

  protected async confirm(
    manager: EntityManager,
    { subjectId: id, providerId, finishedAtMs }: Checkout,
  ): Promise<void> {
    const settledAt = new Date(finishedAtMs!).toISOString();
    const invoice = await manager.findOneByOrFail(Invoice, { id });
    await manager.save(Invoice, { ...invoice, status: 'SETTLED', settledAt, chargeId: providerId });
  }

  protected async release(manager: EntityManager, { subjectId: id }: Checkout): Promise<void> {
    const invoice = await manager.findOneByOrFail(Invoice, { id });
    await manager.save(Invoice, { ...invoice, status: 'READY' });
  }

  protected send({ id: reference, subjectId, amountMinor, currency }: Checkout): Promise<ProviderReport> {
    const description = `Invoice ${subjectId}`;
    return this.provider.create({
      kind: 'checkout',
      reference,
      description,
      amountMinor: String(amountMinor),
      currency,
    });
  }

  protected async find({ id, status, providerId, detail }: Checkout): Promise<ProviderReport | null> {
    const report = await this.provider.find(id);
    if (report || status !== 'PENDING' || !providerId || !detail) return report;
    const isLost = await this.provider.isOfEndedSandbox(detail);
    return isLost ? { status: 'FAILED', providerId, detail: 'The mock provider was restarted' } : null;
  }

  protected override abort({ id }: Checkout): Promise<void> {
    return this.provider.expire(id);
  }
}
