// Provides the `PaymentGateway` that the configuration selects, for `BillingModule`.
import { Module } from '@nestjs/common';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { HttpGateway } from './http-gateway.js';
import { PaymentGateway } from './payment-gateway.js';
import { SandboxGateway } from './sandbox-gateway.js';

@Module({
  providers: [
    {
      provide: PaymentGateway,
      inject: [appConfig.KEY],
      useFactory: ({ gatewayUrl, gatewayTimeoutMs, sandboxDelayMs }: AppConfig): PaymentGateway =>
        gatewayUrl ? new HttpGateway(gatewayUrl, gatewayTimeoutMs) : new SandboxGateway(sandboxDelayMs),
    },
  ],
  exports: [PaymentGateway],
})
export class GatewayModule {}
