import { fenceBench } from '../../../test/fence-bench.js';
import { FenceRows } from './fence-rows.js';

it('keeps the next owner out of a SQLite file until the transaction that has pinned a fence ends', async () => {
  const bench = await fenceBench();
  const pool = await bench.file.openPool(1);
  const rows = new FenceRows(bench.database, () => true);
  const owner = { qualifiedKey: 'a', storeId: 'custom:default', token: 41, ownerId: 'old' };
  const succeed = async () => rows.raise(await pool.acquire(), { ...owner, token: 42, ownerId: 'new' });
  try {
    await rows.raise(bench.session, owner);
    await bench.session.query('BEGIN');
    expect(await rows.pin(bench.session, owner)).toBe(true);
    await expect(succeed()).rejects.toMatchObject({ code: 'SQLITE_BUSY' });

    await bench.session.query('COMMIT');
    expect(await succeed()).toBe(true);
  } finally {
    await pool.close();
    await bench.close();
  }
});
