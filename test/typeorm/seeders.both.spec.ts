// A seeder inserts fenced rows without a lock at each boot, also after their keys have been locked.
import { Column, Entity, PrimaryColumn, PrimaryGeneratedColumn, type QueryRunner, Unique } from 'typeorm';

import { FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../support/databases.js';
import { type Owner, Owners } from '../support/owners.js';

@Entity('account')
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn('varchar', { length: 40 }) id!: string;
  @Column('int') cents!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity('pocket')
@FencedBy('account:<accountId>')
@Unique(['accountId', 'currency'])
class Pocket {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar', { length: 40 }) accountId!: string;
  @Column('varchar', { length: 3 }) currency!: string;
  @LockTokenColumn() lockToken!: number;
}

describeOnEachDatabase('A seeder with orIgnore()', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Account, Pocket]);
    owner = await owners.add();
  });
  afterAll(() => owners.stop());

  const accounts = () => owner.repository(Account);
  const seed = (ids: string[], manager = owner.dataSource.manager) =>
    manager
      .createQueryBuilder()
      .insert()
      .into(Account)
      .values(ids.map((id) => ({ id, cents: 0 })))
      .orIgnore()
      .execute();
  const book = (id: string) =>
    owner.locks.withLock(`account:${id}`, () => accounts().increment({ id }, 'cents', 5));
  const centsOf = async (id: string) => (await accounts().findOneBy({ id }))?.cents;

  it('skips a row that has been locked, and inserts the others', async () => {
    await seed(['fees']);
    await book('fees');
    await seed(['fees']);
    await owner.dataSource.transaction((manager) => seed(['fees', 'taxes'], manager));
    expect([await centsOf('fees'), await centsOf('taxes')]).toEqual([5, 0]);
  });

  it('finds a row by another unique key, and by no other column', async () => {
    const pockets = owner.repository(Pocket);
    const seedPocket = (currency: string) =>
      pockets.createQueryBuilder().insert().values({ accountId: 'cash', currency }).orIgnore().execute();
    await seedPocket('EUR');
    await book('cash');
    await seedPocket('EUR');
    await expect(seedPocket('USD')).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    expect(await pockets.count()).toBe(1);
  });

  it('rejects a row whose unique key only the database knows', async () => {
    await owner.repository(Pocket).insert({ accountId: 'safe', currency: 'EUR' });
    await book('safe');
    const values = { accountId: 'safe', currency: () => "'EUR'" };
    const insert = owner.repository(Pocket).createQueryBuilder().insert().values(values).orIgnore();
    await expect(insert.execute()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
  });

  it.each([
    ['in unfenced()', true, 0],
    ['of a key that was never locked', false, 1],
  ])('does not look for a row %s', async (_, isUnfenced, selects) => {
    const logged = jest.spyOn(owner.dataSource.logger, 'logQuery').mockClear();
    await (isUnfenced ? unfenced('a seeder', () => seed(['spare'])) : seed(['new']));
    expect(logged.mock.calls.filter(([sql]) => sql.startsWith('SELECT'))).toHaveLength(selects);
  });

  it('gives its connection back', async () => {
    const created = jest.spyOn(owner.dataSource, 'createQueryRunner');
    await seed(['pooled']);
    const runners = created.mock.results.map(({ value }) => value as QueryRunner);
    created.mockRestore();
    expect(new Set(runners.map(({ isReleased }) => isReleased))).toEqual(new Set([dialect !== 'sqlite']));
  });

  it('does not recreate a row that an owner has removed', async () => {
    await seed(['kept', 'closed']);
    await book('kept');
    await owner.locks.withLock('account:closed', () => accounts().delete({ id: 'closed' }));
    await expect(seed(['kept', 'closed'])).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    expect(await centsOf('closed')).toBeUndefined();
  });

  it('is what the error of a plain insert advises', async () => {
    await seed(['bank']);
    await book('bank');
    await expect(accounts().insert({ id: 'bank', cents: 0 })).rejects.toThrow('use orIgnore()');
    await seed(['bank']);
    expect(await centsOf('bank')).toBe(5);
  });
});
