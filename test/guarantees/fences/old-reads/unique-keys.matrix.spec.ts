// Only a unique key lets the guard tell which version of a row a query has read.
import { describeOnDatabases } from '../../../support/databases.js';
import { Owners } from '../../../support/owners.js';
import { apart } from '../early-reads/contention.js';
import { Account, ENTITIES } from './accounts.js';
import { Standby } from './standby.js';

describeOnDatabases(['postgres'], 'The key of a fenced table', (start) => {
  let owners: Owners;
  let standby: Standby;
  afterEach(() => standby.catchUp().then(() => owners.stop()));

  /** Returns a payment of a guard that has booted after `change` has replaced the primary key. */
  async function paymentAfter(change: (query: (sql: string) => Promise<unknown>) => Promise<unknown>) {
    owners = await Owners.on(await start(), ENTITIES);
    standby = await Standby.of(owners.database);
    const admin = await owners.database.connect();
    const [{ name }] = await admin.query(
      "SELECT conname AS name FROM pg_constraint WHERE conrelid = 'account'::regclass AND contype = 'p'",
    );
    await admin.query(
      `ALTER TABLE account DROP CONSTRAINT "${name}" CASCADE; INSERT INTO account (id) VALUES ('1')`,
    );
    await change((sql) => admin.query(sql));
    const { dataSource, locks } = await owners.add();
    standby.serve(dataSource);
    const pay = async () => {
      const { paid } = await standby.reading(() =>
        dataSource.manager.findOneByOrFail(Account, { id: '1', note: '' }),
      );
      return (await dataSource.manager.update(Account, '1', { paid: paid + 1 })).affected;
    };
    return () => apart(() => locks.withLock('account:1', pay));
  }

  it('is unique although its index includes further columns, so an old read is rejected', async () => {
    const pay = await paymentAfter((query) =>
      query('ALTER TABLE account ADD PRIMARY KEY (id) INCLUDE (note)'),
    );
    await standby.pause();
    await pay();
    await expect(pay()).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });

  it("is not unique by an index whose build has failed, so another row's version rejects nothing", async () => {
    const pay = await paymentAfter(async (query) => {
      await query(`INSERT INTO account (id, note, "lockToken") VALUES ('1', 'twin', 7)`);
      await expect(query('CREATE UNIQUE INDEX CONCURRENTLY ON account (id)')).rejects.toThrow(
        'could not create',
      );
    });
    expect(await pay()).toBe(2);
  });
});
