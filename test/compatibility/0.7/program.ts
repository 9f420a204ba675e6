// Written against 0.7, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
import {
  Idempotent,
  Locked,
  type CallerOfRequest,
  type DistributedLockOptions,
  type JobStatus,
  type ScheduledJobs,
  type StrictVersion,
} from 'nestjs-distributed-lock';

export const strict: StrictVersion = '0.7';

export const withLogins: DistributedLockOptions = {
  strict,
  idempotency: { caller: (request) => request.user.id, findLegacyRecords: false },
};

export const numericCaller: CallerOfRequest = (request: { user: { id: number } }) => request.user.id;

export class Billing {
  @Locked('monthly billing', { catchUpMs: 60_000 })
  async bill() {}

  @Idempotent({ replayHeaders: ['x-order'] })
  async order() {}
}

export const fakeJob: JobStatus = {
  name: 'monthly billing',
  schedule: '0 0 1 * *',
  nextTickAt: null,
  lastTick: null,
  unsuccessfulTicks: [],
};

export async function repeatAll(jobs: ScheduledJobs): Promise<void> {
  for (const { name, unsuccessfulTicks } of await jobs.list())
    for (const { plannedAt } of unsuccessfulTicks) await jobs.repeat(name, plannedAt);
}
