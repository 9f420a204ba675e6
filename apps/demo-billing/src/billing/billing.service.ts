// Pays an invoice with a saved card, for the payments controller and for queue consumers.
import assert from 'node:assert/strict';

import { ConflictException, Inject, Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { CurrentAttempt, Idempotent, LockContext, Locked, type Attempt } from 'nestjs-distributed-lock';
import { Repository, type EntityManager } from 'typeorm';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { gatewayStep, isRefusal } from '../gateway/gateway-steps.js';
import {
  CardDeclinedError,
  PaymentGateway,
  type ChargeRequest,
  type ChargeResult,
} from '../gateway/payment-gateway.js';
import { Invoice } from './invoice.entity.js';
import { ReceiptMailer } from './receipt-mailer.js';
import { receiptFor, type Receipt } from './receipt.js';
import { unreservedCharge } from './unreserved-charges.js';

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
   * Reserves the invoice, charges the card, books the payment and mails the receipt. After a timeout or a crash, a retry or
   * another replica runs it again, and what is done is not repeated.
   *
   * Never rename the key: records and the gateway store it. One key per invoice is enough, because a paid invoice is never
   * reopened here.
   *
   * @param card default: the customer's card on file
   * @throws {CardDeclinedError} nothing was charged, and the next call may use another card
   * @throws {ConflictException} the invoice is void, or in a checkout
   */
  @Idempotent('payout:<id>', { recover: true }) // a retry gets the stored receipt
  @Locked('invoice:<id>') // one call per invoice, across all replicas
  async settle(
    id: string,
    card?: string,
    @CurrentAttempt() attempt?: Attempt<EntityManager>,
  ): Promise<Receipt> {
    assert(attempt); // the library fills it in
    const input = await this.#reserve(id, card, attempt);
    if (!input) return receiptFor(await this.invoices.findOneByOrFail({ id }));

    const fencingToken = this.lock.token; // each attempt has a higher one, so it is no part of the step's input
    const { chargeId } = await attempt
      .step(
        'charge',
        input,
        (input, idempotencyKey) => this.gateway.charge({ ...input, idempotencyKey, fencingToken }),
        { ...gatewayStep<ChargeResult>(this.config), key: attempt.idempotencyKey },
      )
      .catch(async (error: unknown) => {
        if (!isRefusal(error)) throw error; // the card may be charged, so the invoice stays reserved
        await attempt.transaction('decline', async (manager) => {
          const status = error instanceof CardDeclinedError ? 'DECLINED' : 'READY';
          await manager.update(Invoice, { id }, { status });
        });
        throw error;
      });
    const receipt = await attempt.transaction('book', async (manager) => {
      const settled = { status: 'SETTLED', settledAt: new Date().toISOString(), chargeId } as const;
      await manager.update(Invoice, { id }, settled); // the database rejects it if the lock has a newer owner
      return receiptFor({ id, ...input, ...settled });
    });
    await attempt.step('receipt', receipt, (input) => this.mailer.send(input), {
      onUnknown: 'rerun', // a second mail is better than none
      keyTtlMs: Infinity,
    });
    return receipt;
  }

  /** Marks the invoice, and returns the input of its charge. Returns null if it is paid. */
  async #reserve(
    id: string,
    card: string | undefined,
    attempt: Attempt<EntityManager>,
  ): Promise<ChargeRequest | null> {
    const begun = await unreservedCharge(this.invoices, id, card, attempt); // a new application omits this
    if (begun) return begun;
    return attempt.transaction('reserve', async (manager) => {
      const { status, amountMinor, currency } = await manager.findOneByOrFail(Invoice, { id });
      if (status === 'SETTLED') return null;
      // CHARGING passes: an invoice has one call at a time, so the call that has set it is over.
      if (status === 'IN_CHECKOUT' || status === 'VOID')
        throw new ConflictException(`Invoice ${id} is ${status}.`);
      await manager.update(Invoice, { id }, { status: 'CHARGING', wasReserved: true });
      return { invoiceId: id, amountMinor, currency, card };
    });
  }
}
