import {
  Column,
  Entity,
  JoinTable,
  ManyToMany,
  PrimaryColumn,
  PrimaryGeneratedColumn,
  type BeforeQueryEvent,
} from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { contents, elsewhere, Owners, type Owner } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';

/** Has no lock; the other side has. */
@Entity()
class Tag {
  @PrimaryGeneratedColumn()
  id!: number;

  @ManyToMany(() => Ticket, (ticket) => ticket.tags)
  @JoinTable()
  tickets!: Ticket[];
}

@Entity()
@FencedBy('ticket:<id>')
class Ticket {
  @PrimaryGeneratedColumn()
  id!: number;

  @Column({ type: 'varchar', length: 200, default: '' })
  text!: string;

  @ManyToMany(() => Tag, (tag) => tag.tickets)
  tags!: Tag[];

  @LockTokenColumn()
  lockToken!: number;
}

/** Its primary key does not show its lock. */
@Entity()
@FencedBy('customer:<customer>')
class Basket {
  @PrimaryColumn({ type: 'int' })
  id!: number;

  @Column({ type: 'varchar', length: 20 })
  customer!: string;

  @ManyToMany(() => Label)
  @JoinTable()
  labels!: Label[];

  @LockTokenColumn()
  lockToken!: number;
}

/** Its junction rows do not refer to its primary key. */
@Entity()
@FencedBy('shop:<id>')
class Shop {
  @PrimaryColumn({ type: 'int' })
  id!: number;

  @Column({ type: 'varchar', length: 20, unique: true })
  code!: string;

  @ManyToMany(() => Label)
  @JoinTable({ joinColumn: { name: 'code', referencedColumnName: 'code' } })
  labels!: Label[];

  @LockTokenColumn()
  lockToken!: number;
}

describeOnEachDialect('Junction rows of a fenced entity', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;
  let successor: Owner;
  let id: string;
  let lease: Lease;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Invoice, InvoiceLine, Label, Tag, Ticket, Basket, Shop]);
    owner = await owners.add();
    successor = await owners.add();
    await owner.repository(Label).save(['a', 'b', 'c'].map((name) => ({ name })));
  });
  beforeEach(async () => {
    id = `${++lastId}`;
    await unfenced('a row', () => owner.repository(Invoice).save({ id, labels: [{ name: 'a' }] }));
    lease = await owners.hold(owner, `invoice:${id}`);
  });
  afterEach(() => lease.release());
  afterAll(() => owners.stop());

  const load = (by = owner) =>
    by.repository(Invoice).findOneOrFail({ where: { id }, relations: { labels: true } });
  const label = async (...names: string[]): Promise<unknown> =>
    owner.repository(Invoice).save(Object.assign(await load(), { labels: names.map((name) => ({ name })) }));
  const labels = async (): Promise<string[]> => (await load()).labels.map(({ name }) => name).sort();

  async function expectRejected(code: string, write: () => Promise<unknown>): Promise<void> {
    const before = await contents(owner);
    await expect(write()).rejects.toMatchObject({ code });
    expect(await contents(owner)).toEqual(before);
  }

  it('are added and removed under its lock, and not without it', async () => {
    await expectRejected('UNFENCED_WRITE', () => label('a', 'b'));
    await expectRejected('UNFENCED_WRITE', () => label());
    await lease.run(() => label('b', 'c'));
    expect(await labels()).toEqual(['b', 'c']);
    await unfenced('a repair', () => label('a'));
    expect(await labels()).toEqual(['a']);
  });

  it('are not added or removed by a stale owner, or under another lock', async () => {
    const other = await owners.hold(owner, `invoice:${id}-other`);
    await expectRejected('UNFENCED_WRITE', () => other.run(() => label('a', 'b')));
    await other.release();
    const current = await owners.takeOver(lease, successor);
    await expectRejected('FENCED_OUT', () => lease.run(() => label('a', 'b')));
    await expectRejected('FENCED_OUT', () => lease.run(() => label()));
    await current.release();
  });

  it('are changed by a relation builder inside unfenced(), without a transaction', async () => {
    const sent = new SentStatements();
    const { dataSource } = await owners.add({}, { logger: sent });
    const relation = dataSource.createQueryBuilder().relation(Invoice, 'labels').of(id);
    sent.take();
    await unfenced('a repair', () => relation.addAndRemove('b', 'a'));
    expect(sent.take().map((sql) => sql.split(' ')[0])).toEqual(['DELETE', 'INSERT']);
    expect(await labels()).toEqual(['b']);
  });

  it('are protected if they refer to a unique column instead of the primary key', async () => {
    const shop = { id: 1, code: 'north' };
    const shops = owner.repository(Shop);
    await shops.insert([{ ...shop }, { id: 2, code: 'south' }]);
    const relation = (of: unknown) => owner.dataSource.createQueryBuilder().relation(Shop, 'labels').of(of);
    const steps: [write: () => Promise<unknown>, count: number][] = [
      [() => shops.save({ ...shop, labels: [{ name: 'a' }, { name: 'b' }] }), 2],
      [() => relation('north').remove('b'), 1],
      [() => relation('north').add('b'), 2],
      [() => relation({ code: 'north' }).add('c'), 3],
      [() => shops.save({ ...shop, labels: [] }), 0],
    ];
    for (const [write, count] of steps) {
      await expectRejected('FENCED_OUT', () => owner.locks.withLock('shop:2', write));
      await owner.locks.withLock('shop:1', write);
      expect(await owner.dataSource.query('SELECT * FROM shop_labels_label')).toHaveLength(count);
    }
  });

  it('are rejected in raw SQL, and without a transaction', async () => {
    await lease.run(async () => {
      await expectRejected('UNFENCED_WRITE', () =>
        owner.dataSource.query('DELETE FROM invoice_labels_label'),
      );
      const invoice = Object.assign(await load(), { labels: [] });
      await expectRejected('UNFENCED_WRITE', () =>
        owner.repository(Invoice).save(invoice, { transaction: false }),
      );
    });
  });

  it('are added with a new row, with and without a lock, and removed with it', async () => {
    const create = (row: string) =>
      owner.repository(Invoice).save({ id: row, labels: [{ name: 'a' }, { name: 'b' }] });
    await create(`${id}-free`);
    const own = await owners.hold(owner, `invoice:${id}-own`);
    await own.run(() => create(`${id}-own`));
    await own.run(async () => {
      const [row] = await owner
        .repository(Invoice)
        .find({ where: { id: `${id}-own` }, relations: { labels: true } });
      await owner.repository(Invoice).remove(row as Invoice);
    });
    await own.release();
    await expectRejected('UNFENCED_WRITE', () => create(`${id}-own`));
    expect(await owner.repository(Invoice).countBy({ id: `${id}-own` })).toBe(0);
  });

  it('are protected by the fenced side, whichever has @JoinTable()', async () => {
    const tickets = owner.repository(Ticket);
    const tag = await owner.repository(Tag).save({});
    const ticket = await tickets.save({ tags: [tag] });
    const other = await tickets.save({ tags: [] as Tag[] });
    const drop = () => owner.repository(Tag).save({ id: tag.id, tickets: [] });
    const take = () =>
      owner.repository(Tag).save({ id: tag.id, tickets: [{ id: ticket.id }, { id: other.id }] });
    await expectRejected('UNFENCED_WRITE', drop);
    await expectRejected('UNFENCED_WRITE', () => owner.locks.withLock(`ticket:${ticket.id}`, take));
    await owner.locks.withLock(`ticket:${other.id}`, take);
    await owner.locks.withLock(`ticket:${ticket.id}`, () => owner.locks.withLock(`ticket:${other.id}`, drop));
    const ofTag = () => owner.dataSource.createQueryBuilder().relation(Tag, 'tickets').of(tag);
    await owner.locks.withLock(`ticket:${other.id}`, async () => {
      await expectRejected('UNFENCED_WRITE', () => ofTag().add([other, ticket]));
      await ofTag().add(other);
      expect(await ofTag().loadMany()).toHaveLength(1);
      await ofTag().remove(other.id);
    });
    const left = await tickets.find({ relations: { tags: true } });
    expect(left.map(({ tags }) => tags.length)).toEqual([0, 0]);
  });

  describe('that does not exist', () => {
    let plain: Owner;
    beforeAll(async () => void (plain = await owners.add({ plain: true })));

    const labelsOf = (by: Owner, entity: new () => object, row: unknown) =>
      by.dataSource.createQueryBuilder().relation(entity, 'labels').of(row);
    const outcomeOf = (call: Promise<unknown>) => call.then(() => 'ok').catch(({ code }) => code);

    it.each<[string, string, string, (by: Owner) => Promise<unknown>]>([
      ['add()', 'invoice:gone', 'fails', (by) => labelsOf(by, Invoice, 'gone').add('a')],
      ['remove()', 'invoice:gone', 'ok', (by) => labelsOf(by, Invoice, 'gone').remove('a')],
      ['add() without the key', 'customer:ann', 'fails', (by) => labelsOf(by, Basket, 404).add('a')],
      ['save()', 'ticket:404', 'fails', (by) => by.repository(Tag).save({ tickets: [{ id: 404 }] })],
    ])(
      'give %s the outcome that it has without the guard, unless it is stale',
      async (_, key, kind, write) => {
        const unguarded = await outcomeOf(write(plain));
        expect(unguarded === 'ok' ? 'ok' : 'fails').toBe(kind);
        const own = await owners.hold(owner, key);
        expect(await outcomeOf(own.run(() => write(owner)))).toBe(unguarded);
        const current = await owners.takeOver(own, successor);
        await expectRejected('FENCED_OUT', () => own.run(() => write(owner)));
        await Promise.all([own.release(), current.release()]);
      },
    );

    /** Runs `work` after the guard has found no row, and before the junction row is inserted. */
    function beforeJunctionInsert(work: () => Promise<unknown>): void {
      const { subscribers } = owner.dataSource;
      subscribers.push({
        beforeQuery({ query }: BeforeQueryEvent<unknown>) {
          if (!/^INSERT INTO .\w+_labels_label/.test(query)) return undefined;
          subscribers.pop();
          return elsewhere(work);
        },
      });
    }

    // The other databases make the creator of the row wait for this transaction.
    if (dialect === 'postgres') {
      it('do not reach a row that appears meanwhile under another lock', async () => {
        beforeJunctionInsert(() => plain.repository(Basket).insert({ id: 7, customer: 'bob' }));
        const add = owner.locks.withLock('customer:ann', () => labelsOf(owner, Basket, 7).add('a'));
        expect([await outcomeOf(add), await labelsOf(plain, Basket, 7).loadMany()]).toEqual([
          'FENCED_OUT',
          [],
        ]);
      });

      it('do not reach a row that a successor creates meanwhile', async () => {
        const own = await owners.hold(owner, 'invoice:late');
        beforeJunctionInsert(async () => {
          const current = await owners.takeOver(own, successor);
          await current.run(() => successor.repository(Invoice).insert({ id: 'late' }));
          await current.release();
        });
        // The successor has ended the session of the open transaction. The driver or the library notices that first.
        await expect(own.run(() => labelsOf(owner, Invoice, 'late').add('a'))).rejects.toThrow(
          /connection error|session of this transaction has ended/,
        );
        const created = await plain
          .repository(Invoice)
          .find({ where: { id: 'late' }, relations: { labels: true } });
        expect(created).toMatchObject([{ labels: [] }]);
      });
    }
  });
});
