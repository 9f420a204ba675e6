/* Follows the advice in the boot errors of `FencedDatabase`. */
import { readFileSync } from 'node:fs';

import { LockService, memoryStore } from 'nestjs-distributed-lock';
import { FencedDatabase } from 'nestjs-distributed-lock/orm';
import { sqlDatabase, type SqlSource } from 'nestjs-distributed-lock/sql';

import { describeWithServers } from '../support/servers/index.js';
import { runSql, SQL_USER, startSecuredSql } from '../support/servers/secured-sql.js';
import { kyselyOnPostgresJs } from './libraries.js';

describeWithServers(['postgres'], 'FencedDatabase over postgres.js', () => {
  it('boots with a private CA and before its migration, in the ways that its errors name', async () => {
    const { server, bareUrl, adminUrl, caFile } = await startSecuredSql('postgres');
    const url = `${bareUrl}?sslmode=require`;
    const client = await kyselyOnPostgresJs(url, 'postgres', 1);
    const locks = new LockService({ stores: { default: memoryStore() } });
    const boot = (database: SqlSource) => {
      const db = new FencedDatabase({
        adapter: client.adapter,
        database,
        keys: ['account:<id>'],
        unguardedKeys: ['account:<id>'],
        locks,
      });
      return db.onModuleInit().finally(() => db.close());
    };
    try {
      await runSql(
        adminUrl,
        `GRANT CONNECT ON DATABASE billing TO ${SQL_USER}`,
        `GRANT ALL ON SCHEMA public TO ${SQL_USER}`,
      );
      const tls = { ca: readFileSync(caFile, 'utf8') };
      await expect(boot(url)).rejects.toThrow('database: sqlDatabase(url, { tls: { ca } })');
      await expect(boot(sqlDatabase(url, { tls }))).rejects.toThrow(
        'database: sqlDatabase(url, { createTables: true })',
      );
      await boot(sqlDatabase(url, { tls, createTables: true }));
    } finally {
      await Promise.all([client.close(), locks.close(0)]);
      await server.stop();
    }
  });
});
