// How TypeORM and `pg` begin and use a transaction of their own. test/orm has the other libraries.
import { pgAdapter } from 'nestjs-distributed-lock/orm';
import pg from 'pg';
import type { EntityManager } from 'typeorm';

import { READ, type Row, typed, writeSql } from './table.js';

export const LIBRARIES: Record<string, Row> = {
  TypeORM: {
    library: 'TypeORM',
    tracker: 'DistributedLockTypeOrmModule',
    async connect(database) {
      const root = await database.connect();
      return typed<EntityManager>({
        root,
        begin: (work) => root.transaction(work),
        read: async (manager) => (await manager.query(READ))[0].balance,
        write: (manager, balance) => manager.query(writeSql(balance)),
        derive: (manager, work) => manager.transaction(work),
        close: () => root.destroy(),
      });
    },
  },
  pg: {
    library: 'pg',
    needsArgument: true,
    tracker: 'pgAdapter',
    async connect({ place }) {
      const root = new pg.Pool({ connectionString: place });
      return typed<pg.PoolClient>({
        root,
        async begin(work) {
          const client = await root.connect();
          let end = 'ROLLBACK';
          try {
            await client.query('BEGIN');
            await work(client);
            end = 'COMMIT';
          } finally {
            await client.query(end).finally(() => client.release());
          }
        },
        read: async (client) => (await client.query(READ)).rows[0].balance,
        write: (client, balance) => client.query(writeSql(balance)),
        adapter: () => pgAdapter(root),
        close: () => root.end(),
      });
    },
  },
};
