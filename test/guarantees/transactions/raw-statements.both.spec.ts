// What an application may pass to `query()` works with the guard as it does without.
import type { QueryRunner } from 'typeorm';

import { installWriteTrigger, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import { Owners, seed, type Owner } from '../../support/owners.js';

describeOnDatabases(['postgres', 'mariadb'], 'Raw statements', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;
  let runner: QueryRunner;
  let lastId = 0;
  let id: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add({}, dialect === 'mysql' ? { multipleStatements: true } : {});
    const migration = (await owners.add({ plain: true })).dataSource.createQueryRunner();
    await installWriteTrigger(migration, 'invoice');
    await migration.release();
  });
  beforeEach(async () => {
    await seed(owner, (id = `${++lastId}`));
    runner = owner.dataSource.createQueryRunner();
  });
  afterEach(() => runner.release());
  afterAll(() => owners.stop());

  const locked = <T>(work: () => Promise<T>) => owner.locks.withLock(`invoice:${id}`, work);
  const paid = async () => (await owner.repository(Invoice).findOneByOrFail({ id })).paid;
  const pay = (amount: number) => runner.manager.update(Invoice, { id }, { paid: amount });

  describe('in a query object of the driver', () => {
    const send = (sql: string, values: unknown[] = []) => {
      const query =
        dialect === 'postgres'
          ? { text: sql.replace('?', '$1'), values, name: `${id} ${sql}`.slice(0, 60) }
          : { sql, values };
      return runner.query(query as never);
    };
    const read = () => send('SELECT id FROM invoice WHERE id = ?', [id]);
    const write = () => send('UPDATE invoice SET paid = 7 WHERE id = ?', [id]);

    it('return their rows with and without a lock', async () => {
      expect([await read(), await locked(read)]).toEqual([[{ id }], [{ id }]]);
    });

    it('write a fenced table only inside unfenced()', async () => {
      await expect(write()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
      await unfenced('a correction', write);
      expect(await paid()).toBe(7);
    });

    it('begin and end a transaction', async () => {
      await locked(async () => {
        for (const [amount, end] of [
          [1, 'COMMIT'],
          [2, 'ROLLBACK'],
        ] as const) {
          await send('BEGIN');
          await pay(amount);
          await send(end);
        }
      });
      expect(await paid()).toBe(1);
    });
  });

  describe.each([
    ['COMMIT AND CHAIN', 1],
    ['COMMIT; BEGIN', 1],
    ['ROLLBACK AND CHAIN', 0],
    ['ROLLBACK; START TRANSACTION', 0],
  ])('after %s', (sql, expected) => {
    const payTwice = async () => {
      await runner.query('BEGIN');
      await pay(1);
      await runner.query(sql);
      await pay(2);
    };

    it('are not committed once their lock is lost', async () => {
      const lease = await owners.hold(owner, `invoice:${id}`);
      await lease.run(payTwice);
      await lease.release();

      await expect(runner.query('COMMIT')).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
      await runner.query('ROLLBACK');
      expect(await paid()).toBe(expected);
    });

    it('are committed under their lock', async () => {
      await locked(() => payTwice().then(() => runner.query('COMMIT')));
      expect(await paid()).toBe(2);
    });
  });
});
