// Pays an invoice with a saved card, for the payments controller and for queue consumers.
import assert from 'node:assert/strict';

import { Inject, Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { CurrentAttempt, Idempotent, LockContext, Locked, type Attempt } from 'nestjs-distributed-lock';
import { Repository, type EntityManager } from 'typeorm';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { requireRow } from '../database/require-row.js';
import { gatewayStep, isRefusal } from '../gateway/gateway-steps.js';
import { CardDeclinedError, PaymentGateway, type ChargeResult } from '../gateway/payment-gateway.js';
import { Invoice } from './invoice.entity.js';
import { ReceiptMailer } from './receipt-mailer.js';
import { receiptFor, type Receipt } from './receipt.js';
import { Reservations } from './reservations.js';

@Injectable()
export class BillingService {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly reservations: Reservations,
    private readonly gateway: PaymentGateway,
    private readonly mailer: ReceiptMailer,
    private readonly lock: LockContext,
    @Inject(appConfig.KEY) private readonly config: AppConfig,
  ) {}

  /**
   * Reserves the invoice, charges the card, books the payment and mails the receipt. After a timeout or a crash, a retry or
   * another replica runs it again, and what is done is not repeated.
   *
   * Unlike the payment guide, this has one key per invoice, because a queue's message has no request id, and a paid
   * invoice is never reopened here. The gateway gets that key without the step's name, as it did for the stored payments.
   * In a new application, use the guide's `'payment:<id>:<requestId>'`, and omit the step's option `key`.
   *
   * @param card default: the customer's card on file
   * @throws {CardDeclinedError} nothing was charged, and the next call may use another card
   * @throws {ConflictException} the invoice is void, or another payment has reserved it
   */
  @Idempotent('payout:<id>', { recover: true }) // a retry gets the stored receipt
  @Locked('invoice:<id>') // one call per invoice, across all replicas
  async settle(
    id: string,
    card?: string,
    @CurrentAttempt() attempt?: Attempt<EntityManager>,
  ): Promise<Receipt> {
    assert(attempt); // the library fills it in
    const input = await this.reservations.reserveForCard(id, card, attempt);
    if (!input) return receiptFor(await this.invoices.findOneByOrFail({ id }));

    const fencingToken = this.lock.token; // each attempt has a higher one, so it is no part of the step's input
    const charge = await attempt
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
          requireRow(await manager.update(Invoice, { id }, { status }), `Invoice ${id}`);
        });
        throw error;
      });
    const chargeId = chargeIdOf(charge);
    const receipt = await attempt.transaction('book', async (manager) => {
      const settled = { status: 'SETTLED', settledAt: new Date().toISOString(), chargeId } as const;
      // The database rejects this update if the lock has a newer owner.
      requireRow(await manager.update(Invoice, { id }, settled), `Invoice ${id}`);
      return receiptFor({ id, ...input, ...settled });
    });
    await attempt.step('receipt', receipt, (input) => this.mailer.send(input), {
      onUnknown: 'rerun', // a second mail is better than none
      keyTtlMs: Infinity,
    });
    return receipt;
  }
}

/** An operator may have entered the result. If this throws, nothing is booked, and the operator can correct it. */
function chargeIdOf(charge: ChargeResult): string | null {
  const { chargeId } = Object(charge) as { readonly chargeId?: unknown };
  if (chargeId === null || (typeof chargeId === 'string' && chargeId !== '')) return chargeId;
  throw new TypeError('The result of the step "charge" must look like {"chargeId":"ch_1"}. Enter it again.');
}
