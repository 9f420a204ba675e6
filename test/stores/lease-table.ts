// The fixture of the conformance specs whose stores have a lease table in PostgreSQL or MySQL.
import type { LockStoreHarness } from 'nestjs-distributed-lock/testing';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import type { TestServer } from '../support/servers/index.js';

const POSTGRES = {
  evict: `UPDATE lock_lease SET owner_id = NULL, expires_at = '-infinity' WHERE key = $1`,
  peek: 'SELECT 1 FROM lock_lease WHERE key = $1 AND expires_at > clock_timestamp()',
  parameterOf: (key: string) => key,
};
const MYSQL = {
  evict: 'UPDATE lock_lease SET owner_id = NULL, expires_at_us = 0 WHERE `key` = ?',
  peek: 'SELECT 1 FROM lock_lease WHERE `key` = ? AND expires_at_us > UNIX_TIMESTAMP(NOW(6)) * 1000000',
  parameterOf: (key: string) => Buffer.from(key),
};

interface ConnectionOptions {
  readonly type: 'postgres' | 'mysql' | 'mariadb';
  readonly poolSize?: number;
  readonly extra?: object;
}

/**
 * Starts a private server with the lock tables, and passes its DataSource to `receive` before the first test. Returns
 * the harness, without `connect`.
 */
export function useLeaseTable(
  start: () => Promise<TestServer>,
  options: ConnectionOptions,
  receive: (dataSource: DataSource) => void,
) {
  const isPostgres = options.type === 'postgres';
  const { evict, peek, parameterOf } = isPostgres ? POSTGRES : MYSQL;
  let server: TestServer, dataSource: DataSource;

  beforeAll(async () => {
    server = await start();
    const survivesRestart = isPostgres && { poolErrorHandler: (): void => undefined };
    dataSource = new DataSource({ ...options, ...survivesRestart, url: server.url });
    await createLockTables(dataSource);
    await dataSource.initialize();
    receive(dataSource);
  });
  afterAll(async () => {
    await dataSource.destroy();
    await server.stop();
  });

  return {
    evict: async (key) => void (await dataSource.query(evict, [parameterOf(key)])),
    restart: async () => {
      await server.kill();
      await server.start();
    },
    tokenFloor: () => (Date.now() - 60_000) * 1_000,
    tellsRemainingTime: true,
    peek: async (key) =>
      (await dataSource.query<unknown[]>(peek, [parameterOf(key)])).length === 1 ? 'taken' : 'free',
  } satisfies Omit<LockStoreHarness, 'connect'>;
}
