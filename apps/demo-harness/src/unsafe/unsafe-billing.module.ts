import { Module, type DynamicModule } from '@nestjs/common';
import { TypeOrmModule } from '@nestjs/typeorm';

import { BankAccount } from '../../../demo-billing/src/bank/bank-account.entity.js';
import { Invoice } from '../../../demo-billing/src/billing/invoice.entity.js';
import { ReceiptMailer } from '../../../demo-billing/src/billing/receipt-mailer.js';
import { HttpGateway } from '../../../demo-billing/src/gateway/http-gateway.js';
import { PaymentGateway } from '../../../demo-billing/src/gateway/payment-gateway.js';
import { GATEWAY_TIMEOUT_MS, type AppOptions } from '../application/app-options.js';
import { invoiceDatabase } from '../storage/data-source-options.js';
import { lockStore } from '../storage/lock-store.js';
import { BareTtlLock } from './bare-ttl-lock.js';
import { UnsafeBillingService } from './unsafe-billing.service.js';
import { UnsafeTransfersService } from './unsafe-transfers.service.js';

/** No guards: the invoices are an ordinary table here. */
@Module({})
export class UnsafeBillingModule {
  static forRun(
    { storage, gatewayAddress, leaseMs, waitMs }: AppOptions,
    onAcquired: (token: number, key: string) => void = () => undefined,
  ): DynamicModule {
    const times = { ttlMs: leaseMs, waitMs };
    return {
      module: UnsafeBillingModule,
      imports: [
        TypeOrmModule.forRoot(invoiceDatabase(storage.data)),
        TypeOrmModule.forFeature([Invoice, BankAccount]),
      ],
      providers: [
        UnsafeBillingService,
        UnsafeTransfersService,
        ReceiptMailer,
        { provide: PaymentGateway, useFactory: () => new HttpGateway(gatewayAddress, GATEWAY_TIMEOUT_MS) },
        {
          provide: BareTtlLock,
          useFactory: () => new BareTtlLock(lockStore(storage.locks), times, onAcquired),
        },
      ],
      exports: [UnsafeBillingService, TypeOrmModule],
    };
  }
}
