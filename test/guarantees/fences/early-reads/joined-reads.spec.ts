// The guard takes foreign keys from the raw rows of a join that has left a relation null.
import { FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, type EntityManager, ManyToOne, PrimaryColumn } from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { apart, outcomeOf } from './contention.js';

const converted: unknown[] = [];
const asBigInt = {
  to: (id?: bigint) => id?.toString(),
  from: (text: string | null) => (converted.push(text), text === null ? null : BigInt(text)),
};

@Entity()
class Clerk {
  @PrimaryColumn('int') id!: number;
  @Column('varchar', { nullable: true }) nickname!: string | null;
}

@Entity()
@FencedBy('loan:<id>')
class Loan {
  @PrimaryColumn('bigint', { transformer: asBigInt }) id!: bigint;
  @ManyToOne(() => Clerk) clerk!: Clerk | null;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('instalment:<id>')
class Instalment {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Loan) loan!: Loan | null;
  @ManyToOne(() => Clerk) approvedBy!: Clerk | null;
  @LockTokenColumn() lockToken!: number;
}

const QUERIES: Record<string, (manager: EntityManager) => Promise<unknown>> = {
  'find() that filters through a fenced entity': (manager) =>
    manager.find(Instalment, { relations: { approvedBy: true }, where: { loan: { clerk: { id: 1 } } } }),
  'a builder that filters through a fenced entity': (manager) =>
    manager
      .createQueryBuilder(Instalment, 'i')
      .leftJoinAndSelect('i.approvedBy', 'a')
      .innerJoin('i.loan', 'l')
      .innerJoin('l.clerk', 'c', 'c.id = 1')
      .getMany(),
  'a nested join whose first partner is missing': (manager) =>
    manager.find(Instalment, { relations: { loan: { clerk: true } }, order: { id: 'ASC' } }),
};

describeOnDatabases(['postgres'], 'A join that leaves a relation null', (start) => {
  let owners: Owners;
  let owner: Owner;
  let plain: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Clerk, Loan, Instalment]);
    [owner, plain] = [await owners.add(), await owners.add({ plain: true })];
    const { manager } = owner.dataSource;
    await unfenced('rows that are there already', async () => {
      await manager.insert(Clerk, [{ id: 1 }, { id: 2 }]);
      for (const id of [7n, 8n, 9n]) await manager.insert(Loan, { id, clerk: { id: 1 } });
      await manager.query('INSERT INTO instalment (id, "loanId") VALUES (1, 7), (2, NULL)');
    });
  });
  afterAll(() => owners.stop());

  it.each(Object.keys(QUERIES))(
    'gives a transformer only the ids that TypeORM gives it: %s',
    async (name) => {
      const run = async ({ dataSource }: Owner) => {
        converted.length = 0;
        return { rows: await QUERIES[name]!(dataSource.manager), converted: [...converted] };
      };

      expect(await run(owner)).toEqual(await run(plain));
    },
  );

  it.each([
    [8n, 1, 'written'],
    [9n, null, 'UNFENCED_WRITE'],
  ])(
    'knows the key of loan %i if only a null column of its clerk is selected',
    async (id, clerk, outcome) => {
      const { manager } = owner.dataSource;
      const [loan, write] = await apart(async () => {
        const query = manager.createQueryBuilder(Loan, 'l').leftJoin('l.clerk', 'c').addSelect('c.nickname');
        const loaded = await query.where({ id }).getOneOrFail();
        await plain.dataSource.query('UPDATE loan SET "clerkId" = $1 WHERE id = $2', [clerk, id]);
        const assign = () => manager.update(Loan, { id }, { clerk: { id: 2 } });
        return [loaded, await outcomeOf(owner.locks.withLock(`loan:${id}`, assign))] as const;
      });

      // Only TypeORM 0.3 leaves the relation null. TypeORM 1 loads a clerk without an id, so the key was not read.
      expect(write).toBe(loan.clerk === null ? outcome : 'written');
    },
  );
});
