import type * as Databases from '../support/databases.js';
import { describeWithNewest, include } from './releases.js';

describeWithNewest(['mysql2'], () => {
  const { describeOnDatabases } = jest.requireActual<typeof Databases>('../support/databases');
  include('stores/sql/drivers.both');

  describeOnDatabases(['mariadb', 'mysql'], 'a pool with noBackslashEscapes', (start) => {
    it('keeps backslashes on our connections, which have their own sql_mode', async () => {
      const { createPool } = await import('mysql2');
      const { sqlDatabase, sqlStore } = await import('nestjs-distributed-lock/sql');
      const database = await start();
      const pool = createPool(`${database.place.replace('mariadb:', 'mysql:')}?noBackslashEscapes=true`);
      const store = sqlStore({ database: sqlDatabase(pool, { createTables: true }) });
      try {
        await store.open?.();
        const kinds: string[] = [];
        for (const key of ['path:ac', 'path:a\\c', 'path:a\\'])
          kinds.push((await store.tryAcquire({ key, ownerId: key, ttlMs: 600_000 }, 30_000)).kind);
        expect(kinds).toEqual(['granted', 'granted', 'granted']);
      } finally {
        await Promise.all([store.close(), pool.promise().end()]);
        await database.stop();
      }
    });
  });
});
