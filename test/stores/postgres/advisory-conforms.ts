import { createHash } from 'node:crypto';

import { postgresAdvisoryStore } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { until } from '../../support/eventually.js';
import { describeWithServers, startPostgres } from '../../support/servers/index.js';
import { useLeaseTable } from '../lease-table.js';
import { itConforms } from '../run-conformance.js';

/** Cases run concurrently, and each store holds a connection. */
const POOL_SIZE = 40;

/** @param options server settings for each session */
export function advisoryLocksConform(title: string, options: string): void {
  describeWithServers(['postgres'], 'the advisory locks of PostgreSQL', () => {
    describe(title, () => {
      let dataSource: DataSource;
      const table = useLeaseTable(
        startPostgres,
        { type: 'postgres', extra: { options }, poolSize: POOL_SIZE },
        (connected) => (dataSource = connected),
      );

      itConforms(() => ({
        ...table,
        connect: async () => {
          const store = postgresAdvisoryStore({ dataSource });
          await store.open?.();
          return store;
        },
        // As an administrator does it: the lease first, so that its holder does not take the lock again.
        evict: async (key) => {
          await table.evict(key);
          const its = `locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = $1`;
          const number = [advisoryLock(key)];
          await dataSource.query(`SELECT pg_terminate_backend(pid) FROM pg_locks WHERE ${its}`, number);
          const held = `SELECT 1 FROM pg_locks WHERE granted AND ${its}`;
          await until(
            'its lock ends',
            async () => (await dataSource.query<unknown[]>(held, number)).length === 0,
          );
          await new Promise(setImmediate); // the holder, in this process, sees its connection end together with that response
        },
        endsLateByMs: 250,
      }));
    });
  });

  /** What the store locks in the database for this key. */
  function advisoryLock(key: string): string {
    const text = `nestjs-distributed-lock lease:"lock_lease":${key}`;
    return createHash('sha256').update(text).digest().readBigInt64BE().toString();
  }
}
