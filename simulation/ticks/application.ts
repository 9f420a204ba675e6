// The Nest application of a story. load-release.ts bundles it once for each release.
import 'reflect-metadata';

import { Inject, Module, type INestApplicationContext, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, Interval, ScheduleModule } from '@nestjs/schedule';
import {
  CurrentAttempt,
  CurrentLease,
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
  type Attempt,
  type DistributedLockOptions,
  type Lease,
} from 'nestjs-distributed-lock';

import { billingTicksOf, CUSTOMERS, HOUR_MS, MINUTE_MS, PERIOD_MS, type TickStory } from './story.js';

export {
  IdempotencyService,
  memoryIdempotencyStore,
  memoryStore,
  ScheduledJobs,
} from 'nestjs-distributed-lock';

/** The world outside the application. `onRun` and `charge` throw where the story says so. */
export interface Outside {
  onRun(tickMs: number): void;
  onCall(bill: string): void;
  charge(bill: string): void;
  onCaught(bill: string, error: unknown): void;
  log(text: unknown): void;
}

export function createApplication(
  story: TickStory,
  outside: Outside,
  options: DistributedLockOptions,
): Promise<INestApplicationContext> {
  @Module({
    imports: [ScheduleModule.forRoot(), DistributedLockModule.forRoot(options)],
    providers: [billingOf(story, outside)],
  })
  class Application {}
  const log = (text: unknown): void => outside.log(text);
  return NestFactory.createApplicationContext(Application, {
    logger: { log() {}, warn: log, error: log },
    abortOnError: false,
  });
}

function RetryOnce(delayMs: number | null): MethodDecorator {
  return (_owner, _name, descriptor: PropertyDescriptor) => {
    if (delayMs === null) return;
    const method = descriptor.value as (...args: unknown[]) => Promise<unknown>;
    descriptor.value = function (this: unknown, ...args: unknown[]) {
      return method.apply(this, args).catch(async () => {
        await new Promise((resolve) => setTimeout(resolve, delayMs));
        return method.apply(this, args);
      });
    };
  };
}

function billingOf(story: TickStory, outside: Outside): Type {
  const { schedule, loop, calls } = story;
  const Scheduled =
    schedule === 'interval'
      ? Interval(PERIOD_MS)
      : Cron(schedule === 'daily' ? '0 6 * * *' : `*/${PERIOD_MS / 1_000} * * * * *`, { timeZone: 'UTC' });
  const retentionMs = story.isRepairLate ? MINUTE_MS : HOUR_MS;
  const crashRule = story.onCrash === 'stop' ? {} : { onCrash: story.onCrash };
  const charge = async (bill: string): Promise<void> => {
    outside.charge(bill);
    await new Promise((resolve) => setTimeout(resolve, story.callMs));
  };

  class Billing {
    constructor(@Inject(LockService) private readonly locks: LockService) {}

    @Scheduled
    @RetryOnce(story.retryMs)
    @Locked('billing', { ...crashRule, ...story.lock })
    @Reflect.metadata('design:paramtypes', [Date, Object])
    async run(plannedAt: Date, @CurrentLease() lease: Lease): Promise<void> {
      const tickMs = plannedAt.getTime();
      if (!billingTicksOf(story).includes(tickMs)) return;
      outside.onRun(tickMs);
      const errors: unknown[] = [];
      for (let customer = 0; customer < CUSTOMERS; customer += 1) {
        if (loop === 'checks lease') lease.signal.throwIfAborted();
        if (loop === 'returns on lost lease' && lease.signal.aborted) return;
        if (loop === 'checks shutdown') this.locks.shutdownSignal.throwIfAborted();
        const bill = `bill-${tickMs}-${customer}`;
        try {
          await (calls === 'plain' ? this.bill(bill) : this.billInSteps(bill));
        } catch (error) {
          outside.onCaught(bill, error);
          if (loop === 'throws') throw error;
          errors.push(error);
        }
      }
      if (errors.length > 0) throw new AggregateError(errors);
    }

    @Idempotent('plain:<0>', { perTick: true, retentionMs, ...crashRule })
    async bill(bill: string): Promise<string> {
      outside.onCall(bill);
      await charge(bill);
      return bill;
    }

    @Idempotent('steps:<0>', { perTick: true, retentionMs, recover: calls === 'recovered steps' })
    async billInSteps(bill: string, @CurrentAttempt() attempt?: Attempt): Promise<string> {
      outside.onCall(bill);
      await attempt?.step('charge', bill, charge, { onUnknown: 'rerun', keyTtlMs: 200 * HOUR_MS });
      return bill;
    }
  }
  return Billing;
}
