// Payments and refunds over HTTP. The client sends an `Idempotency-Key`, and repeats it in each retry.
import { createHash } from 'node:crypto';

import { Body, ConflictException, Controller, Param, Post, UseGuards } from '@nestjs/common';
import {
  ApiBody,
  ApiConflictResponse,
  ApiCreatedResponse,
  ApiOperation,
  ApiPaymentRequiredResponse,
} from '@nestjs/swagger';
import { InjectRepository } from '@nestjs/typeorm';
import { hasCode, IdempotencyKey, Idempotent } from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { amountField, textField } from '../http/body-fields.js';
import { BillingService } from './billing.service.js';
import { ApiInvoiceId, ApiTenant } from './invoice-api.js';
import { InvoiceOwnerGuard, type TenantRequest } from './invoice-owner.guard.js';
import { Invoice } from './invoice.entity.js';
import { NewPaymentDto, NewRefundDto, RefundDto } from './payment.dto.js';
import { Receipt } from './receipt.js';
import { RefundsService } from './refunds.service.js';

/** Two tenants may choose the same key. */
const caller = ({ tenant }: TenantRequest): string | undefined => tenant;

@Controller('invoices')
@UseGuards(InvoiceOwnerGuard)
@ApiTenant()
export class PaymentsController {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly billing: BillingService,
    private readonly refunds: RefundsService,
  ) {}

  /**
   * There are two records. This one recognises the client's retry by its key. The one in `settle()` recognises the
   * invoice, so a second key for the same invoice causes no second charge.
   *
   * With `onlyDelegates`, a client that finds the invoice busy is told that nothing has started.
   * With `onCrash: 'rerun'`, the retry of a crashed request reaches `settle()`, whose steps make a repeat safe.
   */
  @Post(':id/pay')
  @Idempotent({ caller, onlyDelegates: true, onCrash: 'rerun' })
  @ApiOperation({ summary: 'Pay an invoice' })
  @ApiInvoiceId()
  @ApiBody({ type: NewPaymentDto, required: false })
  @ApiCreatedResponse({ type: Receipt, description: 'The invoice is paid.' })
  @ApiPaymentRequiredResponse({ description: 'The card was declined. Send another one, with a new key.' })
  @ApiConflictResponse({
    description: 'The invoice is void, another card has paid it, or a payment is in progress.',
  })
  async pay(@Param('id') id: string, @Body() body?: NewPaymentDto): Promise<Receipt> {
    try {
      return await this.billing.settle(id, body?.card === undefined ? undefined : textField(body, 'card'));
    } catch (error) {
      // The error is about the invoice's key, and the client would think that its own key is wrong.
      if (!hasCode(error, 'IDEMPOTENCY_KEY_REUSED')) throw error;
      throw new ConflictException(`Invoice ${id} is paid, or being paid, with another card.`);
    }
  }

  /** An invoice may have many refunds, so the client's key tells them apart. */
  @Post(':id/refunds')
  @Idempotent({ caller, onlyDelegates: true, onCrash: 'rerun' })
  @ApiOperation({ summary: 'Refund a part of a paid invoice' })
  @ApiInvoiceId()
  @ApiCreatedResponse({ type: RefundDto, description: 'The money is back on the card.' })
  @ApiConflictResponse({ description: 'The invoice is not paid, or less than this amount is left.' })
  async refund(
    @Param('id') id: string,
    @Body() body: NewRefundDto,
    @IdempotencyKey() key?: string,
  ): Promise<RefundDto> {
    const { currency } = await this.invoices.findOneOrFail({
      select: { id: true, currency: true },
      where: { id },
    });
    const refundId = `re_${createHash('sha256').update(key!).digest('hex').slice(0, 16)}`;
    return this.refunds.refund(id, refundId, amountField(body, currency));
  }
}
