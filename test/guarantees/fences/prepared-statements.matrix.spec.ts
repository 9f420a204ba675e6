import { Column, Entity, PrimaryColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { type Pooler, processNumberOfPostgres, startPooler } from '../../support/pooler.js';
import { describeWithServers, startPostgres, type PostgresServer } from '../../support/servers/index.js';
import { testDatabase, type TestDatabase } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import { type Owner, Owners, withOwners } from '../../support/owners.js';
import { databaseAt } from '../../support/store-places.js';

@Entity()
@FencedBy('measure:<id>')
class Measure {
  @PrimaryColumn({ type: 'varchar' })
  id!: string;

  @Column({ type: 'real' })
  size!: number;

  @LockTokenColumn()
  lockToken!: number;
}

const KEYS = ['invoice:1', 'invoice:2'];

describeWithServers(['postgres'], 'A guarded statement of PostgreSQL with preparedStatements', () => {
  let server: PostgresServer;
  let pooler: Pooler;
  beforeAll(async () => {
    server = await startPostgres();
    pooler = await startPooler(server.port, processNumberOfPostgres);
  });
  afterAll(async () => {
    await pooler.stop();
    await server.stop();
  });

  let databases = 0;
  /** A database of its own for each test, since some change its columns. */
  const at = (port: number) => async (): Promise<TestDatabase> => {
    const name = `test_${(databases += 1)}`;
    const admin = await databaseAt(server.url).initialize();
    await admin.query(`CREATE DATABASE ${name}`);
    await admin.destroy();
    return testDatabase(`postgres://postgres@127.0.0.1:${port}/${name}`, () => Promise.resolve());
  };

  /** An owner with one connection, and an invoice for each key. */
  const prepare = async (owners: Owners): Promise<Owner> => {
    const owner = await owners.add({ preparedStatements: true }, { poolSize: 1 });
    await owner.repository(Invoice).insert([{ id: '1' }, { id: '2' }]);
    return owner;
  };
  const pay = (owner: Owner, paid: number): Promise<void> =>
    owner.locks.withLock('invoice:1', async () => {
      const invoices = owner.repository(Invoice);
      await invoices.save({ ...(await invoices.findOneByOrFail({ id: '1' })), paid });
    });
  const paidBy = async (owner: Owner): Promise<number> =>
    (await owner.repository(Invoice).findOneByOrFail({ id: '1' })).paid;
  const preparedBy = async ({ dataSource }: Owner): Promise<number> => {
    const [row] = await dataSource.query<{ count: string }[]>(
      "SELECT count(*) FROM pg_prepared_statements WHERE statement LIKE '%lock_fence%'",
    );
    return Number(row?.count);
  };

  it('is parsed once for each connection, whatever lock it is under', () =>
    withOwners(at(server.port), async (owners) => {
      const owner = await prepare(owners);
      for (const key of KEYS)
        await owner.locks.withLock(key, () =>
          owner.repository(Invoice).update({ id: key.slice(-1) }, { paid: 5 }),
        );
      expect(await owner.repository(Invoice).sum('paid')).toBe(10);
      expect(await preparedBy(owner)).toBe(1);
    }));

  it('has no name behind a pooler, which may send it to another connection', () =>
    withOwners(at(pooler.port), async (owners) => {
      const owner = await prepare(owners);
      await pay(owner, 5);
      expect(await paidBy(owner)).toBe(5);
      expect(await preparedBy(owner)).toBe(0);
    }));

  it('is sent again when the connection has forgotten its name', () =>
    withOwners(at(server.port), async (owners) => {
      const owner = await prepare(owners);
      const update = (paid: number): Promise<unknown> =>
        owner.locks.withLock('invoice:1', () => owner.repository(Invoice).update({ id: '1' }, { paid }));
      await update(1);
      await owner.dataSource.query('DEALLOCATE ALL');
      await update(2);
      expect(await paidBy(owner)).toBe(2);
    }));

  it('fails once in a transaction when a column that it returns has another type, and writes nothing', () =>
    withOwners(at(server.port), async (owners) => {
      const owner = await prepare(owners);
      const payInTransaction = (paid: number) =>
        owner.locks.withLock('invoice:1', () =>
          owner.dataSource.transaction(async (manager) =>
            manager.save(Invoice, { ...(await manager.findOneByOrFail(Invoice, { id: '1' })), paid }),
          ),
        );
      await payInTransaction(1);
      await owner.dataSource.query('ALTER TABLE invoice ALTER COLUMN version TYPE bigint');
      await expect(payInTransaction(2)).rejects.toThrow('cached plan');
      expect(await paidBy(owner)).toBe(1);
      await payInTransaction(2);
      expect(await paidBy(owner)).toBe(2);
    }));

  it('takes the values of a column that has another type by now', () =>
    withOwners(at(server.port), async (owners) => {
      const owner = await prepare(owners);
      const update = (paid: number): Promise<unknown> =>
        owner.locks.withLock('invoice:1', () => owner.repository(Invoice).update({ id: '1' }, { paid }));
      await update(1);
      await owner.dataSource.query('ALTER TABLE invoice ALTER COLUMN paid TYPE numeric');
      await update(2.5);
      expect(Number(await paidBy(owner))).toBe(2.5);
    }));

  it.each([
    [{ preparedStatements: true }, '1067'],
    [{}, '01067'],
  ])('with %j, stores 01067 as %s after a change from int to text', (options, stored) =>
    withOwners(at(server.port), async (owners) => {
      const { dataSource, locks } = await owners.add(options, { poolSize: 1 });
      const update = (paid: unknown) =>
        locks.withLock('invoice:1', () =>
          dataSource.manager.update(Invoice, { id: '1' }, { paid: paid as number }),
        );
      await dataSource.manager.insert(Invoice, { id: '1' });
      await update('10115');
      await dataSource.query('ALTER TABLE invoice ALTER COLUMN paid TYPE text');
      await update('01067');
      expect(await dataSource.query('SELECT paid FROM invoice')).toEqual([{ paid: stored }]);
    }),
  );

  it('keeps the instant of a date when its column gets a time zone', () =>
    withOwners(at(server.port), async (owners) => {
      const owner = await prepare(owners);
      await owner.dataSource.query("SET TimeZone = 'Asia/Tokyo'");
      const deletedAt = new Date('2030-01-01T12:00:00Z');
      const update = (): Promise<unknown> =>
        owner.locks.withLock('invoice:1', () => owner.repository(Invoice).update({ id: '1' }, { deletedAt }));
      await update();
      await owner.dataSource.query('ALTER TABLE invoice ALTER COLUMN "deletedAt" TYPE timestamptz');
      await update();
      const [row] = await owner.dataSource.query<{ at: Date }[]>(
        `SELECT "deletedAt" AS at FROM invoice WHERE id = '1'`,
      );
      expect(row?.at).toEqual(deletedAt);
    }));

  it('has no name if a column rounds, because values would still be rounded after a change of its type', () =>
    withOwners(
      at(server.port),
      async (owners) => {
        const owner = await owners.add({ preparedStatements: true }, { poolSize: 1 });
        await owner.locks.withLock('measure:1', () => owner.repository(Measure).insert({ id: '1', size: 1 }));
        expect(await preparedBy(owner)).toBe(0);
      },
      [Measure],
    ));
});
