// The options of `DistributedLockModule`, from the environment.
import { registerAs } from '@nestjs/config';
import type { DistributedLockOptions } from 'nestjs-distributed-lock';
import { typeormIdempotencyStore, typeormStore } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { sqliteConnection, sqliteFileOf } from '../database/connection.js';
import { appConfig } from './app.config.js';
import { databaseUrl } from './database.config.js';
import { envInteger, envText } from './environment.js';

export const locksConfig = registerAs('locks', (): DistributedLockOptions => {
  const inDatabase = storesIn(databaseUrl());
  return {
    store: envText('LOCK_STORE') ?? inDatabase.locks,
    idempotency: {
      store: envText('RECORD_STORE') ?? inDatabase.records,
      defaults: { leaseMs: envInteger('RECORD_LEASE_MS', 30_000) },
    },
    defaults: { ttlMs: envInteger('LOCK_TTL_MS', 15_000), waitMs: envInteger('LOCK_WAIT_MS', 10_000) },
    namespace: envText('LOCK_NAMESPACE') ?? 'billing', // give each environment its own
    shutdownGraceMs: envInteger('SHUTDOWN_GRACE_MS', 10_000), // twice the wait for the gateway
    campaign: appConfig().runJobs,
  };
});

/**
 * Returns the lock store and the record store for a database URL. For PostgreSQL and MySQL, both are just that URL.
 * With SQLite, each store gets its own file: SQLite allows one writer per file, and a lease renewal must not wait for a
 * transaction.
 */
function storesIn(url: string) {
  const file = sqliteFileOf(url);
  if (file === undefined) return { locks: url, records: url };
  const beside = (suffix: string) =>
    new DataSource({ ...sqliteConnection(file + suffix), synchronize: true });
  return {
    locks: () => typeormStore({ dataSource: beside('-locks') }),
    records: () => typeormIdempotencyStore({ dataSource: beside('-records') }),
  };
}
