import { mkdtempSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { DataSource, EntitySchema } from 'typeorm';

import { removeDatabaseFolder } from '../../../test/database-folder.js';
import { hasCode } from '../../core/index.js';
import { retryTransient } from '../../sql/index.js';
import { databaseOf, requireSharedDatabase } from './sql-database.js';

const driver: unknown = createRequire(__filename)('libsql');
const folder = mkdtempSync(join(tmpdir(), 'own-connection-'));
const file = join(folder, 'app.db');

function sqlite(options: object = {}): DataSource {
  return new DataSource({ type: 'better-sqlite3', driver, database: file, enableWAL: true, ...options });
}

describe('databaseOf', () => {
  afterAll(() => removeDatabaseFolder(folder));

  it('sees the same SQLite file, and commits beside an open transaction of the application that rolls back', async () => {
    const users = await sqlite().initialize();
    await users.query('CREATE TABLE note (text TEXT)');
    const pool = await databaseOf(users).openPool(2);
    const own = await pool.acquire();
    const session = users.createQueryRunner();
    await session.startTransaction();
    await session.query('SELECT * FROM note');
    await own.query(`INSERT INTO note VALUES ('ours')`);
    await session.rollbackTransaction();
    expect(await users.query('SELECT text FROM note')).toEqual([{ text: 'ours' }]);
    await pool.close();
    await users.destroy();
  });

  it('reports busy at once instead of blocking the event loop, and retries until the writer is done', async () => {
    const blockedForMs = 60_000;
    const users = await sqlite({ timeout: blockedForMs }).initialize();
    await users.query('CREATE TABLE busy (id INTEGER)');
    const pool = await databaseOf(users).openPool(1);
    const own = await pool.acquire();
    const session = users.createQueryRunner();
    await session.startTransaction();
    await session.query('INSERT INTO busy VALUES (1)');
    const insert = (): Promise<unknown> => own.query('INSERT INTO busy VALUES (2)');
    expect(await own.query('PRAGMA busy_timeout')).toMatchObject([{ timeout: 0 }]);
    await expect(insert()).rejects.toThrow(/locked/);
    await expect(retryTransient(30, insert)).rejects.toThrow(/locked/);
    let tries = 0;
    const retried = retryTransient(blockedForMs, () => {
      tries += 1;
      return insert();
    });
    while (tries < 2) await new Promise(setImmediate);
    await session.commitTransaction();
    await retried;
    expect(await users.query('SELECT id FROM busy ORDER BY id')).toEqual([{ id: 1 }, { id: 2 }]);
    await pool.close();
    await users.destroy();
  });

  it("runs the application's prepareDatabase, and does not synchronize its entities", async () => {
    const prepared: unknown[] = [];
    const users = sqlite({
      entities: [new EntitySchema({ name: 'unwanted', columns: { id: { type: Number, primary: true } } })],
      synchronize: true,
      prepareDatabase: (handle: unknown) => void prepared.push(handle),
    });
    const pool = await databaseOf(users).openPool(1);
    const own = await pool.acquire();
    expect(prepared).toHaveLength(1);
    expect(await own.query("SELECT name FROM sqlite_master WHERE name = 'unwanted'")).toEqual([]);
    await pool.close();
  });

  it.each(['', ':memory:', 'file::memory:', 'file:x?mode=memory'])(
    'rejects the in-memory database %j',
    (database) => {
      expect(() => requireSharedDatabase(sqlite({ database }))).toThrow(
        /own, which would see another database. Use a file/,
      );
    },
  );

  it('rejects other databases by name', async () => {
    const other = { options: { type: 'oracle' } } as unknown as DataSource;
    const rejection = Promise.resolve(other)
      .then(databaseOf)
      .catch((error: unknown) => error);
    expect(hasCode(await rejection, 'LOCK_CONFIG_INVALID')).toBe(true);
    expect(String(await rejection)).toMatch(
      /type "oracle" is not supported; use one of type "postgres", "mysql", "mariadb" or "better-sqlite3"/,
    );
    const inMemory = { options: { type: 'sqljs' } } as unknown as DataSource;
    expect(() => databaseOf(inMemory)).toThrow(/use a file with type "better-sqlite3"/);
  });
});
