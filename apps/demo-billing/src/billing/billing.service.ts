// Pays each invoice once, for the payments controller and for queue consumers.
import { Inject, Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { CurrentAttempt, Idempotent, LockContext, Locked, type Attempt } from 'nestjs-distributed-lock';
import { Repository, type EntityManager } from 'typeorm';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { gatewayStep, REFUSAL_CLASSES } from '../gateway/gateway-steps.js';
import { CardDeclinedError, PaymentGateway, type ChargeResult } from '../gateway/payment-gateway.js';
import { Invoice } from './invoice.entity.js';
import { ReceiptMailer } from './receipt-mailer.js';
import { receiptFor, type Receipt } from './receipt.js';

@Injectable()
export class BillingService {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly gateway: PaymentGateway,
    private readonly mailer: ReceiptMailer,
    private readonly lock: LockContext,
    @Inject(appConfig.KEY) private readonly config: AppConfig,
  ) {}

  /**
   * Charges the card, books the payment and mails the receipt. After a timeout or a crash, a retry or another replica
   * runs it again, and what is done is not repeated.
   *
   * The key is stored, in records and at the gateway. Under another name, a payment in progress would be charged again.
   *
   * @param card default: the customer's card on file
   * @throws {CardDeclinedError} nothing was charged, and the next call may use another card
   */
  @Idempotent('payout:<id>', { recover: true, classes: REFUSAL_CLASSES }) // a retry gets the stored receipt
  @Locked('invoice:<id>') // one call per invoice, across all replicas
  async settle(id: string, card?: string, @CurrentAttempt() attempt?: Attempt): Promise<Receipt> {
    const invoice = await this.invoices.findOneByOrFail({ id });
    if (invoice.status === 'SETTLED' && !attempt!.resumed) return receiptFor(invoice); // its record has expired

    const { chargeId } = await this.#charge(invoice, card, attempt!);
    const receipt = await attempt!.transaction('book', async (manager: EntityManager) => {
      const settled = { status: 'SETTLED', settledAt: new Date().toISOString(), chargeId } as const;
      await manager.update(Invoice, { id }, settled); // the database rejects it if the lock has a newer owner
      return receiptFor({ ...invoice, ...settled });
    });
    await attempt!.step('receipt', receipt, (input) => this.mailer.send(input), {
      onUnknown: 'rerun', // a second mail is better than none
    });
    return receipt;
  }

  async #charge(invoice: Invoice, card: string | undefined, attempt: Attempt): Promise<ChargeResult> {
    const { id, amountMinor, currency } = invoice;
    const fencingToken = this.lock.token; // each attempt has a higher one, so it is no part of the step's input
    try {
      return await attempt.step(
        'charge',
        { invoiceId: id, amountMinor, currency, card },
        (input, idempotencyKey) => this.gateway.charge({ ...input, idempotencyKey, fencingToken }),
        { ...gatewayStep(this.config), key: attempt.idempotencyKey }, // the key that replicas without steps send
      );
    } catch (error) {
      if (error instanceof CardDeclinedError) {
        await attempt.transaction('decline', async (manager: EntityManager) => {
          await manager.update(Invoice, { id }, { status: 'DECLINED' });
        });
      }
      throw error;
    }
  }
}
