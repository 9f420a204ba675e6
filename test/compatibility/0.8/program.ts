// Written against 0.8, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
import type {
  DistributedLockOptions,
  JobHistory,
  LockService,
  ScheduledJobs,
  StrictVersion,
} from 'nestjs-distributed-lock';
import { mongodbIdempotencyStore, mongodbStore } from 'nestjs-distributed-lock/mongodb';

export const strict: StrictVersion = '0.8';

export const script: DistributedLockOptions = {
  strict,
  script: true,
  store: { url: 'postgres://localhost/shop', createTables: true },
};

export const onMongodb: DistributedLockOptions = {
  store: mongodbStore({ database: 'mongodb://localhost/shop' }),
  idempotency: { store: mongodbIdempotencyStore({ database: 'mongodb://localhost/shop' }) },
};

export function unlessBusy(locks: LockService): Promise<number | undefined> {
  return locks.withLock('report', { onBusy: 'skip' }, () => 1);
}

export async function repair(jobs: ScheduledJobs, plannedAt: Date): Promise<JobHistory> {
  await jobs.repeat('billing', plannedAt, { confirmed: true });
  await jobs.markHandled('reminders', plannedAt);
  return jobs.history('billing');
}
