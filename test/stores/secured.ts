import { inspect } from 'node:util';

import { TerminusModule } from '@nestjs/terminus';
import { Test } from '@nestjs/testing';

import {
  DistributedLockModule,
  LockService,
  type DistributedLockOptions,
  type StoreUrl,
} from 'nestjs-distributed-lock';
import { LockHealthIndicator } from 'nestjs-distributed-lock/health';

import { certificates } from '../support/servers/certificates.js';

const apps: { close(): Promise<void> }[] = [];

export async function closeApps() {
  await Promise.all(apps.splice(0).map((app) => app.close()));
}

export const trusting = (url: string, keyPrefix?: string): StoreUrl => ({
  url,
  keyPrefix,
  tls: { ca: certificates().ca },
});

export async function boot(store: DistributedLockOptions['store'], options: DistributedLockOptions = {}) {
  const app = await Test.createTestingModule({
    imports: [
      DistributedLockModule.forRoot({ store, bootWaitMs: 0, shutdownGraceMs: 0, ...options }),
      TerminusModule,
    ],
    providers: [LockHealthIndicator],
  }).compile();
  apps.push(app);
  await app.init();
  const health = async () =>
    (await app.get(LockHealthIndicator).check('locks', { timeoutMs: 30_000 })).locks.status;
  return { app, locks: app.get(LockService), health };
}

/** The message of a failed boot, after checking that the error contains no password. */
export async function bootError(...args: Parameters<typeof boot>) {
  const error = await boot(...args).then(
    () => new Error('it booted'),
    (thrown: Error) => thrown,
  );
  expect(inspect(error, { depth: null })).not.toContain('s3cret');
  return error.message;
}

/** Passes a lock from one replica to another. */
export async function expectHandover(first: LockService, second: LockService) {
  const lease = await first.acquire('invoice:1', { waitMs: 30_000 });
  const waiting = new Promise((resolve) =>
    second.events.subscribe(({ type }) => type === 'waiting' && resolve(type)),
  );
  const next = second.acquire('invoice:1', { waitMs: 30_000 });
  expect(await Promise.race([waiting, next])).toBe('waiting');
  await lease.extend(30_000);
  expect((await first.show('invoice:1')).holder?.token).toBe(lease.token);
  await lease.release();
  expect((await next).token).toBeGreaterThan(lease.token);
  await (await next).release();
}

export async function expectLocksToWork(store: DistributedLockOptions['store']) {
  await expectHandover((await boot(store)).locks, (await boot(store)).locks);
}
