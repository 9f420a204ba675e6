// Provides the `PayoutGateway` that the configuration selects, for `BillingModule`.
import { Module } from '@nestjs/common';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { HttpGateway } from './http-gateway.js';
import { PayoutGateway } from './payout-gateway.js';
import { SandboxGateway } from './sandbox-gateway.js';

@Module({
  providers: [
    {
      provide: PayoutGateway,
      inject: [appConfig.KEY],
      useFactory: ({ gatewayUrl, gatewayTimeoutMs, sandboxDelayMs }: AppConfig): PayoutGateway =>
        gatewayUrl ? new HttpGateway(gatewayUrl, gatewayTimeoutMs) : new SandboxGateway(sandboxDelayMs),
    },
  ],
  exports: [PayoutGateway],
})
export class GatewayModule {}
