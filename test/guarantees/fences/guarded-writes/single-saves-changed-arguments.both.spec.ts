// TypeORM reads the arguments of save() only after the call has returned. A change until then has the same result with the guard.
import {
  Column,
  Entity,
  JoinTable,
  ManyToMany,
  PrimaryColumn,
  type Relation,
  type Repository,
} from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';

@Entity()
class Tag {
  @PrimaryColumn({ type: 'int' })
  id!: number;
}

@Entity()
@FencedBy('account:<account>')
class Posting {
  @PrimaryColumn({ type: 'int', default: 99 })
  id!: number;

  @Column({ type: 'varchar' })
  account!: string;

  @Column({ type: 'int' })
  amount!: number;

  @ManyToMany(() => Tag, { cascade: true })
  @JoinTable()
  tags?: Relation<Tag>[];

  @LockTokenColumn()
  lockToken!: number;
}

type Change = (posting: Partial<Posting>, list: Partial<Posting>[]) => unknown;

const CHANGES: Record<string, Change> = {
  'the primary key to a new one': (posting) => (posting.id = 3),
  'the primary key to undefined': (posting) => delete posting.id,
  'the primary key to undefined, and a relation': (posting) =>
    Object.assign(posting, { id: undefined, tags: [{ id: 1 }] }),
  'a relation': (posting) => (posting.tags = [{ id: 1 }]),
  'the list of rows': (_posting, list) => list.push({ id: 2, account: 'a', amount: 7 }),
};

describeOnDatabases(['postgres', 'mariadb'], 'save() of one fenced row', (start) => {
  const sent = new SentStatements();
  let owners: Owners;
  let guarded: Owner;
  let plain: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Posting, Tag]);
    guarded = await owners.add({}, { logger: sent });
    plain = await owners.add({ plain: true }, { logger: sent });
  });
  afterAll(() => owners.stop());

  async function changeAndSave(postings: Repository<Posting>, change: Change) {
    const posting = await postings.findOneByOrFail({ id: 1 });
    posting.amount = 5;
    const list = [posting];
    sent.take();
    const saving = postings.save(list);
    change(posting, list);
    const saved = (await saving).map(({ id, amount }) => ({ id, amount }));
    const steps = sent.take().flatMap((sql) => /^(?:START|COMMIT|INSERT|UPDATE)/.exec(sql) ?? []);
    // Between the two, the guard adds an UPDATE for a junction row.
    return { saved, firstStep: steps[0], lastStep: steps.at(-1) };
  }

  async function outcomeOf({ locks, repository }: Owner, change: Change) {
    for (const table of ['posting', 'tag']) await plain.dataSource.query(`DELETE FROM ${table}`);
    await plain.repository(Posting).insert([1, 2].map((id) => ({ id, account: 'a', amount: 0 })));
    const result = await locks.withLock('account:a', () => changeAndSave(repository(Posting), change));
    const rows = await plain.repository(Posting).find({ relations: { tags: true }, order: { id: 'ASC' } });
    return { ...result, rows: rows.map(({ id, amount, tags }) => ({ id, amount, tags })) };
  }

  it('needs no transaction if its arguments stay the same', async () => {
    expect(await outcomeOf(guarded, () => undefined)).toMatchObject({
      firstStep: 'UPDATE',
      lastStep: 'UPDATE',
    });
  });

  it('updates another row without a transaction if the caller changes the primary key to that row', async () => {
    const change: Change = (posting) => (posting.id = 2);
    const steps = { firstStep: 'UPDATE', lastStep: 'UPDATE' };
    expect(await outcomeOf(guarded, change)).toEqual({ ...(await outcomeOf(plain, change)), ...steps });
  });

  it.each(Object.entries(CHANGES))(
    'ends as without the guard if the caller changes %s before it awaits the call',
    async (_name, change) => {
      expect(await outcomeOf(guarded, change)).toEqual(await outcomeOf(plain, change));
    },
  );
});
