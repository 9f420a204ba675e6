import Database from 'libsql';

import { settleStatements, type SqliteHandle } from './sqlite-handle.js';

describe('a closed connection of libsql', () => {
  it('rejects new and prepared statements, and does not abort the process', () => {
    const handle = new Database(':memory:') as unknown as SqliteHandle;
    settleStatements(handle);
    handle.exec('CREATE TABLE loan (id integer)');
    const insert = handle.prepare('INSERT INTO loan VALUES (1)');
    handle.close();
    expect(() => handle.prepare('SELECT 1')).toThrow('is not open');
    expect(() => insert.run()).toThrow('is not open');
  });
});
