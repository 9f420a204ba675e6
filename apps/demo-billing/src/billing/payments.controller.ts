// Payments over HTTP. The client sends an `Idempotency-Key`, and repeats it in each retry.
import { Controller, Param, Post, UseGuards } from '@nestjs/common';
import { ApiCreatedResponse, ApiOperation } from '@nestjs/swagger';
import { Idempotent } from 'nestjs-distributed-lock';

import { BillingService } from './billing.service.js';
import { ApiInvoiceId, ApiTenant } from './invoice-api.js';
import { InvoiceOwnerGuard, type TenantRequest } from './invoice-owner.guard.js';
import { Receipt } from './receipt.js';

@Controller('invoices')
@UseGuards(InvoiceOwnerGuard)
@ApiTenant()
export class PaymentsController {
  constructor(private readonly billing: BillingService) {}

  /**
   * There are two records. This one recognises the client's retry by its key. The one in `settle()` recognises the
   * invoice, so a second key for the same invoice also gets the receipt, and no second charge.
   */
  @Post(':id/pay')
  @Idempotent({ caller: ({ tenant }: TenantRequest) => tenant }) // two tenants may choose the same key
  @ApiOperation({ summary: 'Pay an invoice' })
  @ApiInvoiceId()
  @ApiCreatedResponse({ type: Receipt, description: 'The invoice is paid.' })
  async pay(@Param('id') id: string): Promise<Receipt> {
    return this.billing.settle(id);
  }
}
