/* Checked by the compiler (npm run typecheck), never run: a program of 1.7 must not compile without its upgrade steps. */
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { DistributedLockTypeOrmModule, guardDataSource } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

declare const dataSource: DataSource;
const stores = { default: memoryStore() };
const locks = new LockService({ stores });

DistributedLockModule.forRoot({ store: 'memory:', namespace: 'shop' });
DistributedLockModule.forRoot({ store: 'memory:', finishOnShutdown: false });
DistributedLockModule.forRoot({ store: { url: 'redis://localhost', requirePersistence: false } });
// @ts-expect-error -- there is one behaviour
DistributedLockModule.forRoot({ store: 'memory:', strict: '1.7' });
// @ts-expect-error -- the checks cannot be turned off
DistributedLockModule.forRoot({ store: 'memory:', strict: false });
// @ts-expect-error -- there is one behaviour
new LockService({ stores, strict: '1.7' });
// @ts-expect-error -- there is one behaviour
new IdempotencyService({ store: memoryIdempotencyStore(), strict: '1.7' });
// @ts-expect-error -- there is one behaviour
LockTesting.setup({ strict: '1.7' });

DistributedLockTypeOrmModule.forRoot({ mode: 'observe' });
// @ts-expect-error -- only a call with the transaction's manager resumes a lock
DistributedLockTypeOrmModule.forRoot({ resume: 'explicit' });
void guardDataSource(dataSource, locks, { mode: 'observe' });
// @ts-expect-error -- only a call with the transaction's manager resumes a lock
void guardDataSource(dataSource, locks, { resume: 'explicit' });
