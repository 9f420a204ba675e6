import { mysqlNamedLockStore } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { namedLock } from '../../support/stores.js';
import { until } from '../../support/eventually.js';
import { describeOnMySqlKin } from '../../support/servers/index.js';
import { useLeaseTable } from '../lease-table.js';
import { itConforms } from '../run-conformance.js';

/** Cases run concurrently, and each store holds a connection. */
const POOL_SIZE = 40;

describeOnMySqlKin('the named locks of', ({ kind, start }) => {
  let dataSource: DataSource;
  const table = useLeaseTable(
    start,
    { type: kind, poolSize: POOL_SIZE },
    (connected) => (dataSource = connected),
  );

  itConforms(() => ({
    ...table,
    connect: async () => {
      const store = mysqlNamedLockStore({ dataSource });
      await store.open?.();
      return store;
    },
    // As an administrator does it: the lease first, so that its holder does not take the lock again.
    evict: async (key) => {
      await table.evict(key);
      const [row] = await dataSource.query<{ id: unknown }[]>('SELECT IS_USED_LOCK(?) AS id', [
        namedLock(key),
      ]);
      if (row?.id == null) return;
      await dataSource.query(`KILL ${Number(row.id)}`);
      const list = 'SELECT 1 FROM information_schema.PROCESSLIST WHERE id = ?';
      await until(
        'its connection ends',
        async () => (await dataSource.query<unknown[]>(list, [row.id])).length === 0,
      );
      await new Promise(setImmediate); // the holder, in this process, sees its connection end together with that response
    },
    endsLateByMs: 250,
  }));
});
