// How the guard recognises a row whose primary key or lock key is unusual, incomplete or missing.
import { Column, Entity, type EntityManager, MoreThan, PrimaryColumn, ViewEntity } from 'typeorm';

import { FencedBy, LockTokenColumn, readAndFence, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners, withOwners } from '../../../support/owners.js';

@FencedBy('customer:<customer>')
abstract class OfCustomer {
  @Column('varchar', { nullable: true }) customer!: string | null;
  @Column('int', { default: 0 }) paid!: number;
  @LockTokenColumn() lockToken?: number;
}

@Entity()
class Note extends OfCustomer {
  @PrimaryColumn('int') id!: number;
  @Column('varchar', { unique: true, nullable: true }) ref!: string;
}

@Entity()
class Day extends OfCustomer {
  @PrimaryColumn('timestamptz') id!: Date;
}

@Entity()
class Digest extends OfCustomer {
  @PrimaryColumn('bytea') id!: Buffer;
}

@Entity()
class Switch extends OfCustomer {
  @PrimaryColumn('int') id!: number;
  @PrimaryColumn('boolean') isOn!: boolean;
}

@Entity()
class Serial extends OfCustomer {
  @PrimaryColumn('int', { transformer: { from: (id: number) => id - 100, to: (id: number) => id + 100 } })
  id!: number;
}

@ViewEntity({ synchronize: false })
class Balance extends OfCustomer {}

@Entity()
@FencedBy('settings')
class Setting {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 0 }) value!: number;
  @Column('varchar', { default: 'OPEN' }) state!: string;
  @LockTokenColumn() lockToken?: number;
}

class Card {
  #code: string | undefined;

  @Column('varchar', { default: '' }) holder!: string;

  @Column('varchar', { default: '' })
  get code(): string {
    if (this.#code === undefined) throw new Error('The code was not loaded.');
    return this.#code;
  }

  set code(code: string) {
    this.#code = code;
  }
}

@Entity()
class Wallet extends OfCustomer {
  @PrimaryColumn('int') id!: number;
  @Column(() => Card) card!: Card;
}

const UNFENCED = { code: 'UNFENCED_WRITE' };

describeOnDatabases(['sqlite'], 'A fenced row', (start) => {
  let owners: Owners;
  let owner: Owner;
  let manager: EntityManager;
  let plain: EntityManager;

  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    owners = await Owners.on(await start(), [Note, Switch, Serial, Setting, Wallet]);
    owner = await owners.add();
    ({ manager } = owner.dataSource);
    ({ manager: plain } = (await owners.add({ plain: true })).dataSource);
  });
  beforeEach(async () => {
    for (const entity of [Note, Setting]) await plain.clear(entity);
    await plain.insert(Note, { id: 1, customer: 'ann', ref: 'old' });
    await plain.insert(Setting, { id: 1 });
  });
  afterAll(async () => {
    jest.restoreAllMocks();
    await owners.stop();
  });

  describe('that its transaction has inserted', () => {
    it('is told from an older row by a boolean in its primary key', async () => {
      const row = (id: number, isOn: boolean, customer: string) => ({ id, isOn, customer });
      await plain.insert(Switch, row(2, false, 'bob'));
      await manager.transaction(async (inner) => {
        await inner.insert(Switch, [row(1, true, 'ann'), row(1, false, 'ann')]);
        await inner.update(Switch, { customer: 'ann' }, { paid: 1 });
        await expect(inner.update(Switch, { customer: 'bob' }, { paid: 1 })).rejects.toMatchObject(UNFENCED);
      });
      expect(await plain.findBy(Switch, { paid: 1 })).toMatchObject([{ id: 1 }, { id: 1 }]);
    });

    it('needs its lock if only the database knows its primary key', () =>
      manager.transaction(async (inner) => {
        const insert = inner.createQueryBuilder().insert().into(Note).updateEntity(false);
        await insert.values({ id: () => '1 + 1', customer: 'bob' }).execute();
        await expect(inner.update(Note, { customer: 'bob' }, { paid: 1 })).rejects.toMatchObject(UNFENCED);
      }));

    it('does not permit an upsert without a primary key', () =>
      manager.transaction(async (inner) => {
        await inner.insert(Note, { id: 2, customer: 'bob' });
        const upsert = inner.upsert(Note, { ref: 'old', customer: 'ann', paid: 1 }, ['ref']);
        await expect(upsert).rejects.toMatchObject(UNFENCED);
      }));

    it.each<[string, (inner: EntityManager, values: Partial<Note>) => Promise<unknown>]>([
      ['update()', (inner, values) => inner.update(Note, 2, values)],
      ['save()', (inner, values) => inner.save(Note, { id: 2, ...values })],
    ])('without a lock key can be changed by %s, but not moved under a lock', async (_, write) => {
      await manager.transaction(async (inner) => {
        await unfenced('a draft', () => inner.insert(Note, { id: 2, customer: null, ref: 'draft' }));
        await write(inner, { paid: 1 });
        await expect(write(inner, { customer: 'ann' })).rejects.toMatchObject(UNFENCED);
      });
      expect(await plain.findOneBy(Note, { id: 2 })).toMatchObject({ customer: null, paid: 1 });
    });

    it('does not stand for the other rows of a view without a primary key', async () => {
      await plain.query('CREATE VIEW balance AS SELECT customer, paid, lockToken FROM note');
      await plain.query(`CREATE TRIGGER add_balance INSTEAD OF INSERT ON balance BEGIN
        INSERT INTO note (customer, paid, lockToken) VALUES (NEW.customer, NEW.paid, NEW.lockToken); END`);
      await plain.query(`CREATE TRIGGER set_balance INSTEAD OF UPDATE ON balance BEGIN
        UPDATE note SET paid = NEW.paid, lockToken = NEW.lockToken WHERE customer = OLD.customer; END`);
      const { dataSource, locks } = await owners.add({}, { entities: [Balance] });
      const pay = (by: EntityManager, paid: number) => by.update(Balance, { customer: 'ann' }, { paid });

      await locks.withLock('customer:ann', () => pay(dataSource.manager, 1));
      await dataSource.transaction(async (inner) => {
        await inner.insert(Balance, { customer: 'bob', paid: 0 });
        await expect(pay(inner, 2)).rejects.toMatchObject(UNFENCED);
      });
      expect(await plain.findOneBy(Note, { id: 1 })).toMatchObject({ paid: 1 });
    });
  });

  it('is upserted by a unique column under its lock, without its primary key', async () => {
    await owner.locks.withLock('customer:ann', async () => {
      await manager.findOneByOrFail(Note, { id: 1 });
      const insert = manager.createQueryBuilder().insert().into(Note).updateEntity(false);
      await insert.values({ ref: 'old', customer: 'ann', paid: 1 }).orUpdate(['paid'], ['ref']).execute();
    });
    expect(await plain.find(Note)).toMatchObject([{ id: 1, paid: 1 }]);
  });

  it('is found by an operator on a primary key with a transformer', async () => {
    await plain.insert(
      Serial,
      [1, 2].map((id) => ({ id, customer: 'ann' })),
    );
    const update = manager
      .createQueryBuilder()
      .update(Serial)
      .set({ paid: 1 })
      .where({ id: MoreThan(1) });
    await owner.locks.withLock('customer:ann', () => update.execute());
    expect(await plain.query('SELECT id FROM serial WHERE paid = 1')).toEqual([{ id: 102 }]);
  });

  it('that is undefined is inserted with its defaults inside unfenced(), as in TypeORM', async () => {
    const insert = manager.createQueryBuilder().insert().into(Note).updateEntity(false);
    await unfenced('an import', () => insert.values([undefined as never]).execute());
    expect(await plain.findOneBy(Note, { id: 2 })).toMatchObject({ customer: null, paid: 0 });
  });

  it('with a primary key of two columns is not read by one value', async () => {
    const read = owner.locks.withLock('customer:ann', () => readAndFence(Switch, 1));
    await expect(read).rejects.toThrow('needs the id of one row, and <id> is missing');
  });

  it('with an invalid lock key is saved only inside unfenced()', async () => {
    await plain.update(Note, 1, { customer: '' });
    const save = () => manager.save(Note, { id: 1, paid: 1 });
    await expect(save()).rejects.toMatchObject({ code: 'LOCK_KEY_INVALID' });
    await unfenced('a repair', save);
    expect(await plain.findOneBy(Note, { id: 1 })).toMatchObject({ paid: 1 });
  });

  it('is loaded without calling the getter of an embedded column', async () => {
    await plain.query("INSERT INTO wallet (id, customer, cardHolder) VALUES (1, 'ann', 'Ann')");
    const find = () => manager.find(Wallet, { select: { id: true, card: { holder: true } } });
    const wallets = [...(await find()), ...(await owner.locks.withLock('customer:ann', find))];
    expect(wallets.map(({ card }) => card.holder)).toEqual(['Ann', 'Ann']);
  });

  describe('whose lock key has no placeholder', () => {
    it('is reported in observing mode if a stale owner updates it by other criteria', async () => {
      const observer = await owners.add({ mode: 'observe' });
      const stale = await owners.hold(observer, 'settings');
      await (await owners.takeOver(stale, owner)).release();
      await stale.run(() => observer.repository(Setting).update({ value: 0 }, { value: 1 }));
      await stale.release();
      expect(observer.events.filter(({ type }) => type === 'guard-violation')).toMatchObject([
        { kind: 'stale-write', key: 'settings' },
      ]);
    });

    it('lets a compare-and-set after an early read match nothing', async () => {
      const { value } = await manager.findOneByOrFail(Setting, { id: 1 });
      await plain.update(Setting, 1, { value: 5, state: 'CLOSED' });
      const update = () => manager.update(Setting, { id: 1, state: 'OPEN' }, { value: value + 1 });
      expect(await owner.locks.withLock('settings', update)).toMatchObject({ affected: 0 });
    });
  });
});

describeOnDatabases(['postgres'], 'A row that its transaction has inserted', (start) => {
  it.each<[string, new () => OfCustomer & { id: unknown }, unknown, unknown]>([
    ['a date', Day, new Date(1_000), new Date(1_001)],
    ['bytes', Digest, Buffer.from([0xfe]), Buffer.from([0xff])],
  ])('is told from an older row by a primary key of %s', async (_, entity, oldId, newId) => {
    const row = (id: unknown, paid = 0) => Object.assign(new entity(), { id, customer: 'ann', paid });
    const test = async (owners: Owners) => {
      const { manager } = (await owners.add()).dataSource;
      await manager.save(row(oldId));
      await manager.transaction(async (inner) => {
        await inner.save(row(newId));
        await inner.save(row(newId, 1));
        await expect(inner.save(row(oldId, 1))).rejects.toMatchObject(UNFENCED);
      });
      expect(await manager.find(entity, { order: { paid: 'ASC' } })).toMatchObject([
        { id: oldId, paid: 0 },
        { id: newId, paid: 1 },
      ]);
    };
    await withOwners(start, test, [entity]);
  });
});
