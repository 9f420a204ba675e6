// Polls every `PaymentFlow` of the application. It needs `ScheduleModule.forRoot()`.
import { AsyncResource } from 'node:async_hooks';
import { setTimeout as sleep } from 'node:timers/promises';

import { Inject, Injectable, Logger, Module, type OnModuleDestroy, type OnModuleInit } from '@nestjs/common';
import { DiscoveryModule, DiscoveryService } from '@nestjs/core';
import { Cron } from '@nestjs/schedule';
import { Locked } from 'nestjs-distributed-lock';

import { PaymentFlow } from './payment-flow.js';
import type { PendingPayment } from './pending-payment.js';

type Flow = PaymentFlow<PendingPayment>;

const TICK_SECONDS = 2;
const MAX_REMEMBERED_FAILURES = 10_000;

@Injectable()
export class PendingPayments implements OnModuleInit, OnModuleDestroy {
  /** A look-up outlives its tick, so it must not run in the async context of the tick's lock. */
  readonly #detached = new AsyncResource('PendingPayments');
  /** The rows and flows whose last poll has failed on this replica. Further failures are not logged. */
  readonly #failing = new Set<string>();
  #isStopped = false;

  constructor(@Inject(DiscoveryService) private readonly discovery: DiscoveryService) {}

  get flows(): Flow[] {
    const providers = new Set(this.discovery.getProviders().map(({ instance }): unknown => instance));
    return [...providers].filter((each): each is Flow => each instanceof PaymentFlow);
  }

  /** Rejects flows that share rows. One would ask its provider about the other's payments, and release them as lost. */
  onModuleInit(): void {
    const owners = new Map<string, string>();
    for (const { constructor, entityMetadata, lookUpsPerSecond } of this.flows) {
      if (!(lookUpsPerSecond * TICK_SECONDS >= 1 && Number.isFinite(lookUpsPerSecond))) {
        throw new Error(`Set ${constructor.name}.lookUpsPerSecond to ${1 / TICK_SECONDS} or more.`);
      }
      // With single-table inheritance, an entity has only the rows of its own type and of its subtypes.
      for (const entity of [entityMetadata, ...entityMetadata.childEntityMetadatas]) {
        const rows = `${entity.tablePath} ${entity.discriminatorColumn ? entity.discriminatorValue : ''}`;
        if (owners.has(rows)) {
          throw new Error(
            `${owners.get(rows)} and ${constructor.name} share the table ${entity.tablePath}, and would release each ` +
              "other's payments. Provide one flow, once, whose send() and find() choose the provider by a column. " +
              'Or, if a retry always reaches the same flow, give each flow its own entity and table.',
          );
        }
        owners.set(rows, constructor.name);
      }
    }
  }

  onModuleDestroy(): void {
    this.#isStopped = true;
  }

  /** Starts the due look-ups, on one replica per tick. It does not await them, so one that hangs delays no others. */
  @Cron(`*/${TICK_SECONDS} * * * * *`)
  @Locked('pending payments', { onBusy: 'skip' })
  async poll(): Promise<void> {
    await Promise.all(
      this.flows.map((flow) => this.#logOnce(flow, 'Polling', () => this.#startLookUps(flow))),
    );
  }

  /** Spreads the look-ups evenly over the tick. */
  async #startLookUps(flow: Flow): Promise<void> {
    const ids = await flow.takeDue(Math.floor(flow.lookUpsPerSecond * TICK_SECONDS));
    for (const [index, id] of ids.entries()) {
      void this.#detached.runInAsyncScope(async () => {
        await sleep((index * 1_000) / flow.lookUpsPerSecond);
        if (!this.#isStopped) await this.#logOnce(flow, `Payment ${id}`, () => flow.settle(id));
      });
    }
  }

  async #logOnce({ constructor: { name } }: Flow, what: string, work: () => Promise<unknown>): Promise<void> {
    const key = `${name} ${what}`;
    try {
      await work();
      this.#failing.delete(key);
    } catch (error) {
      if (!this.#failing.has(key)) Logger.warn(`${what}: ${String(error)}`, name);
      if (this.#failing.size >= MAX_REMEMBERED_FAILURES) this.#failing.clear();
      this.#failing.add(key);
    }
  }
}

@Module({ imports: [DiscoveryModule], providers: [PendingPayments], exports: [PendingPayments] })
export class PendingPaymentsModule {}
