import {
  createLockTablesSql,
  sqlIdempotencyStore,
  type SqlSource,
  sqlStore,
} from 'nestjs-distributed-lock/sql';
import type { DataSource } from 'typeorm';

import {
  databases,
  describeOnEachDialect,
  testDatabase,
  type TestDatabase,
} from '../../support/databases.js';
import { startMariaDb, startPostgres, type TestServer } from '../../support/servers/index.js';
import { itConforms } from '../run-conformance.js';
import { itConforms as itKeepsRecords } from '../run-idempotency-conformance.js';
import { applicationPool, type ApplicationPool, urlOf } from './application-pool.js';

const EXPIRE = {
  postgres: "expires_at = '-infinity' WHERE key = $1",
  mysql: 'expires_at_us = 0 WHERE `key` = ?',
  sqlite: 'expires_at_ms = 0 WHERE key = ?',
};

describeOnEachDialect('SQL stores on the bare driver', (_, dialect) => {
  let server: TestServer | undefined;
  let database: TestDatabase;
  let application: ApplicationPool;
  let admin: DataSource;
  let connections = 0;
  /** In turns, so that both kinds of clients compete. */
  const source = (): SqlSource => ((connections += 1) % 2 ? application.pool : urlOf(database));

  beforeAll(async () => {
    if (dialect !== 'sqlite') server = await (dialect === 'postgres' ? startPostgres() : startMariaDb());
    database = server ? testDatabase(server.url, async () => server?.stop()) : await databases.sqlite.start();
    admin = await database.connect();
    application = applicationPool(database);
    for (const sql of [...createLockTablesSql(dialect), ...createLockTablesSql(dialect, { only: 'journal' })])
      await application.run(sql);
  });
  afterAll(async () => {
    await application.close();
    await admin.destroy();
    await database.stop();
  });

  describe('records', () => {
    itKeepsRecords(() => ({
      connect: async () => sqlIdempotencyStore({ database: source() }),
      purgesItself: false,
    }));
  });

  describe('locks', () => {
    itConforms(() => ({
      connect: async () => sqlStore({ database: source() }),
      evict: (key) => admin.query(`UPDATE lock_lease SET owner_id = NULL, ${EXPIRE[dialect]}`, [key]),
      restart: async () => {
        await server?.kill();
        await server?.start();
      },
      tokenFloor: () => (Date.now() - 60_000) * 1_000,
      tellsRemainingTime: true,
    }));
  });
});
