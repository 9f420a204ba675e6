import Database from 'libsql';

import { fenceBench } from '../../../test/fence-bench.js';
import { FenceRows } from './fence-rows.js';

it('keeps the next owner out of a SQLite file until the transaction that has pinned a fence ends', async () => {
  const bench = await fenceBench();
  const [{ file }] = (await bench.session.query('PRAGMA database_list')) as [{ file: string }];
  // The application's connection. On our own, BEGIN would already take the write lock.
  const application = new Database(file);
  const session = {
    query: (sql: string, parameters: unknown[] = []) =>
      Promise.resolve(application.prepare(sql).all(...parameters)),
  };
  const rows = new FenceRows(bench.database, () => true);
  const owner = { qualifiedKey: 'a', storeId: 'custom:default', token: 41, ownerId: 'old' };
  const succeed = () => rows.raise(bench.session, { ...owner, token: 42, ownerId: 'new' });
  try {
    // In the default journal mode, even a reader keeps writers out.
    await bench.session.query('PRAGMA journal_mode = WAL');
    await rows.raise(bench.session, owner);
    application.exec('BEGIN');
    expect(await rows.pin(session, owner)).toBe(true);
    await expect(succeed()).rejects.toMatchObject({ code: 'SQLITE_BUSY' });

    application.exec('COMMIT');
    expect(await succeed()).toBe(true);
  } finally {
    application.close();
    await bench.close();
  }
});
