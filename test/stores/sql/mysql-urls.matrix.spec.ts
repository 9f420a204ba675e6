import { LockService } from 'nestjs-distributed-lock';
import { sqlDatabase, sqlStore } from 'nestjs-distributed-lock/sql';

import { describeOnDatabases } from '../../support/databases.js';
import { Opened } from '../../support/opened.js';
import { urlOf } from './application-pool.js';

const opened = new Opened();

describeOnDatabases(['mariadb'], 'a MySQL URL', (start) => {
  afterEach(() => void jest.dontMock('mysql2'));

  it('uses the package mysql where mysql2 is not installed', async () => {
    const database = opened.server(await start());
    const classic = jest.requireActual('mysql-2');
    const createPool = jest.spyOn(classic, 'createPool');
    jest.doMock('mysql', () => classic, { virtual: true });
    jest.doMock('mysql2', () => {
      throw Object.assign(new Error("Cannot find module 'mysql2'"), { code: 'MODULE_NOT_FOUND' });
    });
    const store = sqlStore({ database: sqlDatabase(urlOf(database), { createTables: true }) });
    const locks = new LockService({ stores: { default: store } });
    opened.atEnd(() => locks.close(0));
    await locks.open();
    const first = await locks.acquire('invoice:1');
    expect((await locks.show('invoice:1')).holder?.token).toBe(first.token);
    await first.release();
    expect((await locks.acquire('invoice:1')).token).toBeGreaterThan(first.token);
    expect(createPool).toHaveBeenCalled();
  });
});
