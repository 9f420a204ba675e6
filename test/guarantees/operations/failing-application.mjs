// An application whose boot fails after a provider has started a timer.
import { Module } from '@nestjs/common';

export class AppModule {}

Module({
  providers: [
    { provide: 'poller', useFactory: () => setInterval(() => undefined, 1_000) },
    { provide: 'gateway', useFactory: () => Promise.reject(new Error('GATEWAY_URL is not set.')) },
  ],
})(AppModule);
