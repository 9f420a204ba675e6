// Written against 1.0, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
import type { DynamicModule } from '@nestjs/common';
import {
  DistributedLockModule,
  type Fences,
  type IdempotentOptions,
  type LockService,
  type ServerReport,
  type TickStatus,
} from 'nestjs-distributed-lock';
import { LeasedRow } from 'nestjs-distributed-lock/typeorm';

export const locks: DynamicModule = DistributedLockModule.forRoot({
  store: process.env['LOCK_STORE'],
  namespace: process.env['LOCK_NAMESPACE'],
  strict: '1.0',
  finishOnShutdown: true,
  defaults: { outageWaitMs: 10_000 },
  idempotency: { defaults: { outageWaitMs: 10_000 } },
});

export const failingFast: IdempotentOptions = { outageWaitMs: 0 };

export function withoutWaiting(service: LockService): Promise<number> {
  return service.withLock('report', { outageWaitMs: 0 }, () => 1);
}

export const isDone = (tick: TickStatus): boolean => tick.state === 'done';
export const findingsOf = (report: ServerReport): number => report.findings.length;
export const hasFence = (fences: Fences): boolean => fences.any;
export const isLeased = (value: unknown): boolean => value instanceof LeasedRow;
