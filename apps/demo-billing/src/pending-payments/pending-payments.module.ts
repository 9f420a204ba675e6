// Polls every `PaymentFlow` of the application. It needs `ScheduleModule.forRoot()`.
// From nestjs-distributed-lock 3.0. Keep this line in your copy, to compare it with later releases.
import { AsyncResource } from 'node:async_hooks';

import { Inject, Injectable, Logger, Module, type OnModuleInit, type Type } from '@nestjs/common';
import { DiscoveryModule, DiscoveryService } from '@nestjs/core';
import { Cron } from '@nestjs/schedule';
import { ScheduledJobs } from 'nestjs-distributed-lock';

import { PaymentFlow } from './payment-flow.js';
import type { PendingPayment } from './pending-payment.js';

@Injectable()
export class PendingPayments implements OnModuleInit {
  /** A look-up outlives its tick, so it must not run in the async context of the tick's lock. */
  readonly #detached = new AsyncResource('PendingPayments');
  #jobs: (() => Promise<void>)[] = [];

  constructor(
    @Inject(DiscoveryService) private readonly discovery: DiscoveryService,
    @Inject(ScheduledJobs) private readonly scheduled: ScheduledJobs,
  ) {}

  get flows(): PaymentFlow<PendingPayment>[] {
    const providers = new Set(this.discovery.getProviders().map(({ instance }): unknown => instance));
    return [...providers].filter((each): each is PaymentFlow<PendingPayment> => each instanceof PaymentFlow);
  }

  async onModuleInit(): Promise<void> {
    this.#requireOwnRows();
    for (const flow of this.flows) await flow.checkTenancy();
    // Each flow has its own job. With a common one, a service that lacks the flow could win every tick.
    this.#jobs = this.flows.map((flow) => {
      const name = `pending payments ${flow.queueName}`;
      const options = { everyMs: 1_000, onBusy: 'skip', ...(flow.tenancy && { tenant: null }) } as const;
      const takeTick = this.scheduled.oncePerTick(name, () => this.poll([flow]), options);
      // Each tick leaves rows in a SQL lock store, so an idle flow takes none.
      return async () => ((await flow.mayHaveDueRows()) ? takeTick() : undefined);
    });
  }

  /** Polls each flow that has due rows, on one replica per second. */
  @Cron('* * * * * *')
  async tick(): Promise<void> {
    await Promise.all(this.#jobs.map((job) => job()));
  }

  /** Rejects flows that share rows. One would ask its provider about the other's payments, and release them as lost. */
  #requireOwnRows(): void {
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

  /** Starts the due look-ups. It does not await them, so one that hangs delays no others. */
  async poll(flows = this.flows): Promise<void> {
    for (const flow of flows) {
      const warn = (what: string) => (error: unknown) =>
        Logger.warn(`${what}: ${String(error)}`, flow.constructor.name);
      const { tenancy } = flow;
      if (tenancy) {
        await this.#detached.runInAsyncScope(() => flow.pollTenants(tenancy)).catch(warn('Polling'));
        continue;
      }
      const ids = await flow.takeDue(flow.lookUpsPerSecond).catch(warn('Polling'));
      for (const id of ids ?? [])
        this.#detached.runInAsyncScope(() => flow.settle(id)).catch(warn(`Payment ${id}`));
    }
  }
}

@Module({ imports: [DiscoveryModule], providers: [PendingPayments], exports: [PendingPayments] })
export class PendingPaymentsModule {}
