import { mkdtempSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { DataSource } from 'typeorm';

import { removeDatabaseFolder } from '../../../test/database-folder.js';
import { createLockTables } from '../create-lock-tables.js';
import { typeormStore } from '../stores.js';
import { settleStatements, type SqliteHandle } from '../../sql/drivers/index.js';

interface Database extends SqliteHandle {
  close(): void;
}
const Libsql = createRequire(__filename)('libsql') as new (file: string, options: object) => Database;

describe('statements of libsql', () => {
  const folder = mkdtempSync(join(tmpdir(), 'settled-'));
  const file = join(folder, 'app.db');
  const open: Database[] = [];

  const connect = (): Database => {
    const database = new Libsql(file, { timeout: 0 });
    open.push(database);
    return database;
  };
  beforeAll(() => {
    const database = connect();
    database.pragma('journal_mode = WAL');
    database.exec('CREATE TABLE t (v INTEGER)');
  });
  afterAll(() => {
    open.forEach((database) => database.close());
    removeDatabaseFolder(folder);
  });

  const write = (database: Database): unknown =>
    database.prepare('INSERT INTO t VALUES (1) RETURNING v').all();
  const busy = expect.objectContaining({ code: 'SQLITE_BUSY' });

  /** Lets a statement of `ours` meet a busy database, then writes on `ours`. */
  function blockOnce(ours: ReturnType<typeof connect>, other: ReturnType<typeof connect>) {
    other.exec('BEGIN IMMEDIATE');
    const blocked = ours.prepare('UPDATE t SET v = 2');
    expect(() => blocked.run()).toThrow(busy);
    other.exec('COMMIT');
    write(ours);
    return blocked;
  }

  it('stay open after they met a busy database', () => {
    const [ours, other] = [connect(), connect()];
    const blocked = blockOnce(ours, other);
    expect(() => write(other)).toThrow(busy);
    blocked.run(); // resets it, so that nothing stays open
  });

  it('do not stay open after a busy database if they are settled', () => {
    const [ours, other] = [connect(), connect()];
    settleStatements(ours);
    const blocked = blockOnce(ours, other);
    expect(() => write(other)).not.toThrow();
    blocked.run();
  });

  it('take the write lock when a transaction begins, and lose no write', () => {
    const [ours, other] = [connect(), connect()];
    settleStatements(ours);
    ours.exec('DELETE FROM t');
    ours.prepare('BEGIN TRANSACTION').run();
    expect(() => write(other)).toThrow(busy);
    write(ours);
    ours.prepare('COMMIT').run();
    ours.prepare(' -- undo\n BEGIN').run();
    write(ours);
    ours.prepare('ROLLBACK').run();
    expect(() => ours.prepare('INSERT INTO nowhere VALUES (1)').run()).toThrow('nowhere');
    expect(other.prepare('SELECT count(*) AS n FROM t').all()).toEqual([expect.objectContaining({ n: 1 })]);
  });

  it('of the lock store are committed when it reports success', async () => {
    const dataSource = new DataSource({
      type: 'better-sqlite3',
      driver: Libsql,
      database: file,
      enableWAL: true,
    });
    await createLockTables(dataSource);
    const store = typeormStore({ dataSource });
    await store.open?.();
    await store.tryAcquire({ key: 'k', ownerId: 'o', ttlMs: 60_000 }, 1_000);
    expect(connect().prepare('SELECT owner_id FROM lock_lease').all()).toEqual([
      expect.objectContaining({ owner_id: 'o' }),
    ]);
    await store.close();
  });
});
