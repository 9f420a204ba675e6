// TypeORM 0.3 inserts the defaults for a row that is null. TypeORM 1.x sets each column to NULL.
import { Column, Entity, PrimaryGeneratedColumn } from 'typeorm';

import { FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../support/databases.js';
import { withOwners } from '../support/owners.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

@Entity()
@FencedBy('task:<id>')
class Task {
  @PrimaryGeneratedColumn() id!: number;
  @Column('int', { default: 8 }) hours!: number;
  @LockTokenColumn() lockToken?: number;
}

describeOnDatabases(['sqlite'], 'An insert of TypeORM 0.3', (start) => {
  it('gives a row that is null its defaults inside unfenced(), as without the guard', () =>
    withOwners(
      start,
      async (owners) => {
        const [plain, guarded] = [await owners.add({ plain: true }), await owners.add()];
        for (const { dataSource } of [plain, guarded]) {
          const insert = dataSource.createQueryBuilder().insert().into(Task).updateEntity(false);
          await unfenced('an import', () => insert.values([null as never]).execute());
        }
        expect(await plain.repository(Task).find()).toMatchObject([{ hours: 8 }, { hours: 8 }]);
      },
      [Task],
    ));
});
