import type { EntitySubscriberInterface, QueryRunner } from 'typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { Owners, seed, type Owner } from '../../support/owners.js';

describeOnEachDatabase('The statements of one query runner', (start, dialect) => {
  let owners: Owners;
  let reader: Owner;
  let lastId = 0;
  let id: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    reader = await owners.add();
  });
  beforeEach(() => seed(reader, (id = `${++lastId}`)));
  afterAll(() => owners.stop());

  const paid = async (manager = reader.dataSource.manager) =>
    (await manager.findOneByOrFail(Invoice, { id })).paid;

  describe.each(['enforce', 'observe'] as const)('in mode %s', (mode) => {
    let owner: Owner;
    let runner: QueryRunner;

    // With new connections: MySQL marks each one before its first write.
    beforeEach(async () => {
      owner = await owners.add({ mode });
      runner = owner.dataSource.createQueryRunner();
    });
    afterEach(async () => {
      await runner.release();
      await owner.stop();
    });

    const locked = <T>(work: () => Promise<T>) => owner.locks.withLock(`invoice:${id}`, work);
    const subscribe = (subscriber: EntitySubscriberInterface) =>
      owner.dataSource.subscribers.push(subscriber);
    /** Calls `next` as soon as the UPDATE has been issued, and waits for both. */
    async function payThen<T>(next: () => Promise<T>): Promise<T> {
      const query = runner.query.bind(runner);
      let following!: Promise<T>;
      runner.query = ((...args: Parameters<typeof query>) => {
        runner.query = query;
        const update = query(...args);
        following = next();
        return update;
      }) as typeof query;
      await runner.manager.update(Invoice, { id }, { paid: 1 });
      return following;
    }

    it('are not overtaken by ROLLBACK', async () => {
      await locked(async () => {
        await runner.startTransaction();
        await payThen(() => runner.rollbackTransaction());
      });
      expect(await paid()).toBe(0);
    });

    it('are not overtaken by the ROLLBACK of a transaction that a helper began', async () => {
      const begin = () => Promise.resolve().then(() => runner.startTransaction());
      await locked(async () => {
        await begin();
        await payThen(() => runner.query('ROLLBACK'));
      });
      expect(await paid()).toBe(0);
    });

    it('are not overtaken by a read', async () => {
      expect(await locked(() => payThen(() => paid(runner.manager)))).toBe(1);
    });

    it('are not overtaken by a read when several writes precede it', async () => {
      const insert = (name: string) => runner.query(`INSERT INTO label VALUES ('${id} ${name}')`);
      const read = () => runner.query(`SELECT name FROM label WHERE name LIKE '${id} %'`);
      const [, , rows] = await Promise.all([insert('a'), insert('b'), read()]);
      expect(rows).toHaveLength(2);
    });

    it('are not overtaken by release()', async () => {
      await runner.connect();
      await locked(() => payThen(() => runner.release()));
      expect(await paid()).toBe(1);
    });

    it('do not block a query subscriber that awaits a statement of its own', async () => {
      let counts = 0;
      subscribe({
        async afterQuery({ query, queryRunner }) {
          if (query.includes('COUNT') || queryRunner !== runner) return;
          await queryRunner.manager.count(Label);
          counts += 1;
        },
      });
      await locked(async () => {
        const invoice = await runner.manager.findOneByOrFail(Invoice, { id });
        await runner.manager.softRemove(invoice); // sends a stamp or a probe first
      });
      expect([counts > 0, await reader.repository(Invoice).countBy({ id })]).toEqual([true, 0]);
    });

    it('do not block a query subscriber while later writes wait for it', async () => {
      subscribe({
        afterQuery: ({ query, queryRunner }) =>
          query.startsWith('INSERT') ? queryRunner.query('SELECT 1') : undefined,
      });
      const insert = (name: string) => runner.query(`INSERT INTO label VALUES ('${id} ${name}')`);
      await locked(async () => {
        await runner.startTransaction();
        await Promise.all([insert('a'), insert('b'), runner.manager.softDelete(Invoice, { id })]);
        await runner.commitTransaction();
      });
      expect(await reader.repository(Invoice).countBy({ id })).toBe(0);
    });

    if (dialect === 'sqlite') return; // it has only one runner

    it('may write beside a transaction that another job starts at the same time', async () => {
      const job = async () => {
        await runner.startTransaction();
        await runner.commitTransaction();
      };
      await locked(() => Promise.all([job(), owner.repository(Invoice).update({ id }, { paid: 1 })]));
      expect([await paid(), owner.events.filter(({ type }) => type === 'guard-violation')]).toEqual([1, []]);
    });
  });
});
