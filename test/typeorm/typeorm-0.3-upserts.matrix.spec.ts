// TypeORM 0.3 has an older form of orUpdate(), which sets each column to the parameter of its name.
import { describeOnDatabases } from '../support/databases.js';
import { Invoice } from '../support/invoices.js';
import { seed, withOwners } from '../support/owners.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeOnDatabases(['sqlite', 'postgres'], 'orUpdate({ columns }) of TypeORM 0.3', (start) => {
  it('is guarded, also if it names the version and the token', () =>
    withOwners(start, async (owners) => {
      const [owner, successor] = [await owners.add(), await owners.add()];
      const invoices = owner.repository(Invoice);
      await seed(owner, '1');
      const lease = await owners.hold(owner, 'invoice:1');
      const upsert = (values: object) =>
        lease.run(() =>
          invoices
            .createQueryBuilder()
            .insert()
            .values({ id: '1' })
            .orUpdate({ conflict_target: ['id'], columns: Object.keys(values) } as never)
            .setParameters(values)
            .execute(),
        );
      const stored = () => invoices.createQueryBuilder('i').addSelect('i.lockToken').getOne();

      await upsert({ paid: 1 });
      expect(await stored()).toMatchObject({ paid: 1, version: 2, lockToken: lease.token });
      await upsert({ paid: 2, version: 7, lockToken: 0 });
      expect(await stored()).toMatchObject({ paid: 2, version: 7, lockToken: lease.token });
      await owners.takeOver(lease, successor);
      await expect(upsert({ paid: 3 })).rejects.toMatchObject({ code: 'FENCED_OUT' });
    }));
});
