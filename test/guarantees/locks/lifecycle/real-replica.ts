import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { guardDataSource, typeormIdempotencyStore } from 'nestjs-distributed-lock/typeorm';
import type { DataSource, EntityManager } from 'typeorm';

import { isRecord, nestedApp, nestings, type Cell, type Level } from './nested-app.js';

export interface Setup {
  readonly store: string;
  readonly database: string;
  readonly namespace: string;
  readonly parksAt?: Level;
}

/** A lock around a record, or a record around a lock. Transactional records need the database as their store. */
export const sampleOf = ({ store, database }: Setup) =>
  nestings(
    store === database ? ['lock', 'idempotent', 'transactional'] : ['keys', 'permits', 'idempotent'],
  ).filter(({ outer, inner }) => isRecord(outer) !== isRecord(inner));

/** Each body inserts a row into `effect`. */
export async function bootReplica(setup: Setup, dataSource: DataSource, park?: () => Promise<unknown>) {
  const { store, database, namespace, parksAt } = setup;
  const locks = DistributedLockModule.forRoot({
    store,
    namespace,
    defaults: { ttlMs: 6_000, waitMs: 30_000 },
    idempotency: {
      store: store === database ? typeormIdempotencyStore({ dataSource }) : undefined,
      defaults: { leaseMs: 6_000, waitMs: 30_000 },
    },
  });
  async function body({ id }: Cell, level: Level, manager: unknown) {
    await ((manager as EntityManager | undefined) ?? transactions.get(id) ?? dataSource).query(
      'INSERT INTO effect VALUES ($1, $2, $3)',
      [namespace, id, level],
    );
    if (manager) transactions.set(id, manager as EntityManager);
    if (level === parksAt) await park?.();
  }
  /** An inner body writes in the transaction of its caller. */
  const transactions = new Map<string, EntityManager>();
  const app = await NestFactory.createApplicationContext(
    nestedApp(sampleOf(setup), 'call', { body }, [locks]),
    { logger: false, abortOnError: false },
  );
  guardDataSource(dataSource, app.get(LockService));
  return app;
}
