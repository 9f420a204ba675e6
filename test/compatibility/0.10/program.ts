// Written against 0.10, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
import type { DynamicModule } from '@nestjs/common';
import { DistributedLockModule, type ScheduledJobs } from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import { fencedBy, type FencedSchemaOptions, unfenced } from 'nestjs-distributed-lock/mongodb';
import { redisStore } from 'nestjs-distributed-lock/redis';
import type { createClient } from 'redis';

export function withNodeRedis(client: ReturnType<typeof createClient>): DynamicModule {
  return DistributedLockModule.forRoot({
    store: redisStore({ client }),
    namespace: 'shop',
    strict: '0.8',
    finishOnShutdown: true,
  });
}

export const dashboard: DynamicModule = LockDashboardModule.forRoot({ guards: [], allowJobControl: true });

export async function controlJob(jobs: ScheduledJobs): Promise<void> {
  await jobs.pause('billing', { reason: 'maintenance' });
  await jobs.runNow('billing', { confirmed: true });
  await jobs.resume('billing');
}

const checked: FencedSchemaOptions = { fields: ['balance'], inserts: true, observe: false };
export const plugin: (schema: object) => void = fencedBy('account:<_id>', checked);
export const imported: Promise<number> = unfenced('import', () => 1);
