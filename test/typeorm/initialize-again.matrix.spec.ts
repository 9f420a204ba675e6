import { CannotConnectAlreadyConnectedError } from 'typeorm';

import { guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../support/databases.js';
import { Invoice } from '../support/invoices.js';
import { type Owner, seed, withOwners } from '../support/owners.js';

async function expectGuarded(owner: Owner): Promise<void> {
  await seed(owner, '1');
  const pay = () => owner.repository(Invoice).update('1', { paid: 1 });
  await expect(pay()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
  expect(await owner.locks.withLock('invoice:1', pay)).toMatchObject({ affected: 1 });
}

describeOnDatabases(['sqlite'], 'initialize() of a guarded DataSource', (start) => {
  it('fails as in TypeORM while it is initialised, and leaves it guarded', () =>
    withOwners(start, async (owners) => {
      const owner = await owners.add();
      await expect(owner.dataSource.initialize()).rejects.toThrow(CannotConnectAlreadyConnectedError);
      await expectGuarded(owner);
    }));

  it('after destroy() keeps a wrapper that is older than the guard', () =>
    withOwners(start, async (owners) => {
      const owner = await owners.add({ plain: true });
      const { dataSource, locks } = owner;
      const create = dataSource.createQueryBuilder.bind(dataSource);
      jest
        .spyOn(dataSource, 'createQueryBuilder')
        .mockImplementation((...args) => create(...args).comment('billing'));
      guardDataSource(dataSource, locks);
      await dataSource.destroy();
      await dataSource.initialize();

      expect(owner.repository(Invoice).createQueryBuilder().getQuery()).toMatch(/^\/\* billing \*\//);
      await expectGuarded(owner);
    }));
});
