// Polls every `PaymentFlow` of the application. It needs `ScheduleModule.forRoot()`.
import { AsyncResource } from 'node:async_hooks';

import { Inject, Injectable, Logger, Module, type OnModuleInit, type Type } from '@nestjs/common';
import { DiscoveryModule, DiscoveryService } from '@nestjs/core';
import { Cron } from '@nestjs/schedule';
import { Locked } from 'nestjs-distributed-lock';

import { PaymentFlow } from './payment-flow.js';
import type { PendingPayment } from './pending-payment.js';

@Injectable()
export class PendingPayments implements OnModuleInit {
  /** A look-up outlives its tick, so it must not run in the async context of the tick's lock. */
  readonly #detached = new AsyncResource('PendingPayments');

  constructor(@Inject(DiscoveryService) private readonly discovery: DiscoveryService) {}

  get flows(): PaymentFlow<PendingPayment>[] {
    const providers = new Set(this.discovery.getProviders().map(({ instance }): unknown => instance));
    return [...providers].filter((each): each is PaymentFlow<PendingPayment> => each instanceof PaymentFlow);
  }

  /** Rejects flows that share rows. One would ask its provider about the other's payments, and release them as lost. */
  onModuleInit(): void {
    for (const flow of this.flows) {
      const { tablePath, discriminatorColumn, inheritanceTree } = flow.entityMetadata;
      // With single-table inheritance, an entity has only the rows of its own type and of its subtypes.
      const other = this.flows
        .filter((each) => each !== flow && each.entityMetadata.tablePath === tablePath)
        .find((each) => !discriminatorColumn || inheritanceTree.includes(each.entityMetadata.target as Type));
      if (!other) continue;
      throw new Error(
        `${flow.constructor.name} and ${other.constructor.name} share the table ${tablePath}, and would release each ` +
          "other's payments. Provide one flow, once, whose send() and find() choose the provider by a column. " +
          'Or, if a retry always reaches the same flow, give each flow its own entity and table.',
      );
    }
  }

  /** Starts the due look-ups, on one replica per second. It does not await them, so one that hangs delays no others. */
  @Cron('* * * * * *')
  @Locked('pending payments', { onBusy: 'skip' })
  async poll(): Promise<void> {
    for (const flow of this.flows) {
      const warn = (what: string) => (error: unknown) =>
        Logger.warn(`${what}: ${String(error)}`, flow.constructor.name);
      const ids = await flow.takeDue(flow.lookUpsPerSecond).catch(warn('Polling'));
      for (const id of ids ?? [])
        this.#detached.runInAsyncScope(() => flow.settle(id)).catch(warn(`Payment ${id}`));
    }
  }
}

@Module({ imports: [DiscoveryModule], providers: [PendingPayments], exports: [PendingPayments] })
export class PendingPaymentsModule {}
