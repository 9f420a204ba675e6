// Invoices, payments, refunds, reminders and statements. Locks and idempotency records come from the root module.
import { Module } from '@nestjs/common';
import { TypeOrmModule } from '@nestjs/typeorm';

import { GatewayModule } from '../gateway/gateway.module.js';
import { LegacyReservations } from '../legacy/legacy-reservations.js';
import { BillingService } from './billing.service.js';
import { Invoice } from './invoice.entity.js';
import { InvoicesController } from './invoices.controller.js';
import { InvoicesService } from './invoices.service.js';
import { PaymentsController } from './payments.controller.js';
import { ReceiptMailer } from './receipt-mailer.js';
import { RefundsService } from './refunds.service.js';
import { RemindersController } from './reminders.controller.js';
import { Reservations } from './reservations.js';
import { StatementRenderer } from './statement-renderer.js';
import { StatementsService } from './statements.service.js';

@Module({
  imports: [TypeOrmModule.forFeature([Invoice]), GatewayModule],
  controllers: [PaymentsController, InvoicesController, RemindersController],
  providers: [
    InvoicesService,
    BillingService,
    RefundsService,
    ReceiptMailer,
    StatementsService,
    StatementRenderer,
    { provide: Reservations, useClass: LegacyReservations }, // in a new application: Reservations
  ],
  exports: [Reservations, TypeOrmModule],
})
export class BillingModule {}
