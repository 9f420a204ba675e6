import { Controller, Module, Param, Post, UseGuards, type DynamicModule } from '@nestjs/common';

import { InvoiceOwnerGuard } from '../../../demo-billing/src/billing/invoice-owner.guard.js';
import { receiptFor, type Receipt } from '../../../demo-billing/src/billing/receipt.js';
import type { AppOptions } from '../application/app-options.js';
import { UnsafeBillingModule } from './unsafe-billing.module.js';
import { UnsafeBillingService } from './unsafe-billing.service.js';

/** The same route without a record: a client that gets no response and retries may pay twice. Do not copy. */
@Controller('invoices')
@UseGuards(InvoiceOwnerGuard)
class UnsafePaymentsController {
  constructor(private readonly billing: UnsafeBillingService) {}

  @Post(':id/pay')
  async pay(@Param('id') id: string): Promise<Receipt> {
    return receiptFor(await this.billing.settle(id));
  }
}

@Module({})
export class UnsafePaymentsModule {
  static forRun(options: AppOptions): DynamicModule {
    return {
      module: UnsafePaymentsModule,
      imports: [UnsafeBillingModule.forRun(options)],
      controllers: [UnsafePaymentsController],
    };
  }
}
