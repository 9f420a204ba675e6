// Correct programs whose reads have no version, or that of their own owner. None may fail.
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryColumn } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { type Owner, Owners } from '../../support/owners.js';
import { apart } from '../strict/contention.js';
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

describeOnDatabases(['postgres'], 'Under the lock of an account', (start) => {
  let owners: Owners;
  let owner: Owner;

  const locked = <T>(work: () => Promise<T>) => apart(() => owner.locks.withLock('account:1', work));

  beforeAll(async () => {
    owners = await Owners.on(await start(), [...ENTITIES, Voucher]);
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
});
