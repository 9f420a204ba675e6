// Correct programs whose reads have no version, or that of their own owner. None may fail.
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryColumn } from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { apart } from '../early-reads/contention.js';
import { Account, ENTITIES } from './accounts.js';

/** As most transformers, it expects a value. */
const upperCase = { from: (code: string) => code.toUpperCase(), to: (code: string) => code };

@Entity()
@FencedBy('account:<accountId>')
class Voucher {
  @PrimaryColumn('varchar', { length: 40, transformer: upperCase }) code!: string;
  @Column('varchar', { length: 40 }) accountId!: string;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('account:<accountId>')
class Invoice {
  @PrimaryColumn('int') id!: number;
  @Column('int', { unique: true }) number!: number;
  @Column('varchar', { length: 40 }) accountId!: string;
  @Column('int') total!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity('invoice', { synchronize: false })
@FencedBy('account:<accountId>')
class NumberedInvoice {
  @PrimaryColumn('int') number!: number;
  @Column('varchar', { length: 40 }) accountId!: string;
  @Column('int') total!: number;
  @LockTokenColumn() lockToken!: number;
}

describeOnDatabases(['postgres'], 'Under the lock of an account', (start) => {
  let owners: Owners;
  let owner: Owner;

  const locked = <T>(work: () => Promise<T>) => apart(() => owner.locks.withLock('account:1', work));

  beforeAll(async () => {
    owners = await Owners.on(await start(), [...ENTITIES, Voucher, Invoice, NumberedInvoice]);
    owner = await owners.add();
    await locked(() => owner.repository(Account).insert({ id: '1' }));
  });
  afterAll(() => owners.stop());

  it("an unchanged save() passes after the owner's own update of that row", async () => {
    const accounts = owner.repository(Account);

    await locked(async () => {
      const account = await accounts.findOneByOrFail({ id: '1' });
      await accounts.update({ id: '1' }, { paid: 5 });
      await accounts.save(Object.assign(account, { paid: 5 }));
    });

    expect(await accounts.findOneBy({ id: '1' })).toMatchObject({ paid: 5 });
  });

  it('an outer join that finds no row does not call the transformer of an id that it does not select', async () => {
    const accounts = await locked(() =>
      owner
        .repository(Account)
        .createQueryBuilder('a')
        .leftJoinAndMapMany('a.vouchers', Voucher, 'v', 'v.accountId = a.id')
        .select(['a', 'v.accountId'])
        .getMany(),
    );

    expect(accounts).toMatchObject([{ id: '1', vouchers: [] }]);
  });

  it('an entity whose tablePath names an archive without tokens can be read', async () => {
    const { manager } = owner.dataSource;
    const metadata = owner.dataSource.getMetadata(Voucher);
    await manager.query(`CREATE TABLE voucher_2019 AS SELECT 'OLD' AS code, '1' AS "accountId"`);

    metadata.tablePath = 'voucher_2019';
    const vouchers = await locked(() => manager.find(Voucher)).finally(
      () => (metadata.tablePath = 'voucher'),
    );

    expect(vouchers).toEqual([{ code: 'OLD', accountId: '1' }]);
  });

  it('two entities that map one table by different keys do not share the versions of their rows', async () => {
    const { manager } = owner.dataSource;
    await locked(() => manager.insert(Invoice, { id: 1, number: 2, accountId: '1', total: 50 }));
    await locked(() => manager.insert(Invoice, { id: 2, number: 3, accountId: '1', total: 0 }));

    await locked(async () => {
      const read = await manager.findOneOrFail(NumberedInvoice, {
        where: { number: 2 },
        select: { total: true },
      });
      await manager.update(Invoice, 2, { total: read.total });
    });

    expect(await manager.findOneBy(Invoice, { id: 2 })).toMatchObject({ total: 50 });
  });

  it.each([1_500, 1_660])(
    "a query with %i more columns stays within the server's limit of 1,664",
    async (count) => {
      const builder = owner.repository(Account).createQueryBuilder('a');
      for (let i = 0; i < count; i += 1) builder.addSelect(String(i), `c${i}`);

      expect(await locked(() => builder.getMany())).toMatchObject([{ id: '1' }]);
    },
  );
});
