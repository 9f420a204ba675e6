// The connection on which a program that takes no lock claims its tables.
import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { API } from './contract.js';
import { Programs } from './programs.js';
import { adapterOn, sqlBank } from './sql-bank.js';

describeOnDatabases(['postgres'], 'The claim of a table', (start) => {
  let database: TestDatabase;
  let bank: Awaited<ReturnType<typeof sqlBank>>;
  beforeAll(async () => void (bank = await sqlBank((database = await start()), adapterOn(database))));
  afterAll(() => database.stop());
  const programs = new Programs(() => bank);

  it('leaves no connection open after the boot, which would keep a finished script alive', async () => {
    await programs.boot(API);
    expect(programs.statements).toContain('read');
    const readers = `SELECT query FROM pg_stat_activity
      WHERE datname = current_database() AND pid <> pg_backend_pid() AND query LIKE '%AS now_ms%'`;
    // A short limit, so that a pool that closes idle connections cannot hide an open one.
    await eventually(async () => expect(await bank.admin.query(readers)).toEqual([]), 5_000);
  });
});
