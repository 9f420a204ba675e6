// An application with every background task, and with the pollers of the manual.
import type { INestApplicationContext } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { TypeOrmModule } from '@nestjs/typeorm';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  type DistributedLockOptions,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { Registry } from 'prom-client';

import type { TestDatabase } from '../../../support/databases.js';
import { databaseAt } from '../../../support/store-places.js';
import { exportsOf } from '../../idempotency/payments/recipe-files.js';

export let manual: Awaited<ReturnType<typeof exportsOf>>;
beforeAll(async () => {
  manual = {
    ...(await exportsOf('docs/payments/pending.md')),
    ...(await exportsOf('docs/reference/primitives.md')),
  };
});
const entities = () => [manual.Wallet, manual.Withdrawal, manual.Task, manual.Video];

export class Payments {
  @Idempotent('pay:<id>', { recover: true })
  async pay(id: string, @CurrentAttempt() attempt?: Attempt): Promise<string> {
    return attempt!.step('charge', id, async (input) => input, { onUnknown: 'rerun', keyTtlMs: Infinity });
  }

  @Cron('0 0 1 7 *')
  @Locked('annual-report')
  async report(): Promise<void> {}
}

export interface Application {
  readonly app: INestApplicationContext;
  readonly warn: jest.Mock;
  scrape(): Promise<string>;
  /** Each hundredth lock of a process starts the purges of leases and fences, if they are due. */
  startPurges(): Promise<void>;
}

export async function boot(url: string, options: Partial<DistributedLockOptions> = {}): Promise<Application> {
  const [warn, registry] = [jest.fn(), new Registry()];
  const imports = [
    TypeOrmModule.forRoot(databaseAt(url, { entities: entities() }).options),
    ScheduleModule.forRoot(),
    DistributedLockModule.forRoot({
      store: { url, createTables: false },
      namespace: 'shop',
      ...options,
    }),
    DistributedLockTypeOrmModule.forRoot(),
    LockMetricsModule.forRoot({ registry }),
  ];
  const app = await NestFactory.createApplicationContext(
    { module: class AppModule {}, imports, providers: [Payments, manual.Bank, manual.Withdrawals] },
    { logger: { log() {}, warn, error: warn }, abortOnError: false },
  );
  return {
    app,
    warn,
    scrape: () => registry.metrics(),
    async startPurges() {
      for (let i = 0; i < 100; i += 1) await app.get(LockService).withLock('wallet:busy', () => undefined);
    },
  };
}

export async function createTables(database: TestDatabase): Promise<void> {
  const dataSource = await database.connect({ entities: entities(), synchronize: true });
  await createLockTables(dataSource);
  await createLockTables(dataSource, { only: 'journal' });
  await dataSource.destroy();
}

export async function runSql(database: TestDatabase, ...statements: string[]): Promise<unknown> {
  const dataSource = await database.connect();
  try {
    let result: unknown;
    for (const statement of statements) result = await dataSource.query(statement);
    return result;
  } finally {
    await dataSource.destroy();
  }
}

/** Inserts a floor whose next purge is due, and removes the fences with the token 1. */
export function dueFloorSql({ dialect }: TestDatabase): string {
  const prefix = dialect === 'mysql' ? '\\\\=' : '\\=';
  return `INSERT INTO lock_fence VALUES ('${prefix}${dialect}:default', '${dialect}:default', 2, '2 2')`;
}
