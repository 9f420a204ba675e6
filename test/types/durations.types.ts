/* Checked by the compiler (npm run typecheck), never run: each option that ends in `Ms` takes a string with a unit. */
import type { ConfigService } from '@nestjs/config';
import {
  type Attempt,
  DistributedLockModule,
  type Duration,
  type IdempotencyService,
  Idempotent,
  type LeaderElection,
  Leading,
  Locked,
  type LockService,
  type ScheduledJobs,
  storesAt,
} from 'nestjs-distributed-lock';
import { consulStore } from 'nestjs-distributed-lock/consul';
import type { LockHealthIndicator } from 'nestjs-distributed-lock/health';
import type { FencedDatabase } from 'nestjs-distributed-lock/orm';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { claimBatch, DistributedLockTypeOrmModule, leaseBatch } from 'nestjs-distributed-lock/typeorm';
import type { Repository } from 'typeorm';

declare const config: ConfigService;
declare const locks: LockService;
declare const calls: IdempotencyService;
declare const attempt: Attempt;
declare const elections: LeaderElection;
declare const jobs: ScheduledJobs;
declare const health: LockHealthIndicator;
declare const rows: Repository<{ id: string }>;

const work = async (): Promise<void> => {};

export const spellings: Duration[] = [30_000, '5000', '250ms', '1.5s', '30 s', '5m', '5min', '2h', '7d'];
// @ts-expect-error -- there is no such unit
export const weeks: Duration = '2w';
// @ts-expect-error -- there is no number
export const word: Duration = 'soon';

DistributedLockModule.forRoot({
  store: 'memory:',
  bootWaitMs: '1m',
  shutdownGraceMs: '20s',
  defaults: { ttlMs: '30s', waitMs: '2s', outageWaitMs: '10s', maxHoldMs: '1h' },
  idempotency: {
    purgeEveryMs: '1h',
    defaults: {
      leaseMs: '1m',
      retentionMs: '7d',
      unknownRetentionMs: '90d',
      waitMs: '2s',
      outageWaitMs: '5s',
    },
  },
});
DistributedLockModule.forRootAsync({
  useFactory: () => ({
    store: 'memory:',
    bootWaitMs: '1m',
    defaults: { ttlMs: config.get<Duration>('TTL') },
  }),
});
DistributedLockTypeOrmModule.forRoot({ idleLimitMs: '10s' });
LockTesting.module({ defaults: { ttlMs: '30s' } });

export class Billing {
  @Idempotent('payment:<id>', { retentionMs: '7d', leaseMs: '1m' })
  @Locked('invoice:<id>', { ttlMs: '30s', minHoldMs: '1s' })
  async pay(id: string): Promise<string> {
    return id;
  }

  @Locked('report', { catchUpMs: '6h' })
  async report(): Promise<void> {}

  @Leading('prices', { ttlMs: '10s', graceMs: '5s' })
  async follow(): Promise<void> {}
}

void locks.withLock('a', { ttlMs: '30s' }, work);
void locks.acquire('a', { waitMs: '1s' });
void calls.runOnce('a', { retentionMs: '7d' }, work);
void calls.purge(locks, { pauseMs: '1s' });
void calls.close({ graceMs: '5s' });
void attempt.step('charge', {}, work, { onUnknown: 'rerun', keyTtlMs: '23h', inFlightMs: '1m' });
elections.lead('prices', work, { graceMs: '5s' });
jobs.oncePerTick('report', work, { everyMs: '1m', catchUpMs: '1h', maxHoldMs: '1h' });
void health.check('locks', { timeoutMs: '2s' });
void storesAt('postgres://localhost/app', { migrationMs: '1m' });
void leaseBatch(rows, { where: {}, limit: 5, ttlMs: '1m', timeoutMs: '5s' });
void claimBatch(rows, { where: {}, limit: 5, timeoutMs: '5s' }, work);
consulStore({ url: 'http://localhost:8500', lockDelayMs: '15s' });
export const fenced: Partial<ConstructorParameters<typeof FencedDatabase>[0]> = { idleLimitMs: '10s' };
