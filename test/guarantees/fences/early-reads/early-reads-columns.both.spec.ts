// The comparison of an early read with its row: an unchanged row never counts as changed, and a changed one always does.
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import {
  ChildEntity,
  Column,
  DeleteDateColumn,
  Entity,
  ManyToOne,
  PrimaryGeneratedColumn,
  TableInheritance,
} from 'typeorm';

import { describeOnDatabases, describeOnMySqlDatabases } from '../../../support/databases.js';
import { type Owner, Owners, withOwners } from '../../../support/owners.js';
import { apart, outcomeOf } from './contention.js';

const asJson = {
  from: (text: string) => JSON.parse(text),
  to: (value: unknown) => JSON.stringify(value ?? []),
};

@Entity()
class Clerk {
  @PrimaryGeneratedColumn() id!: number;
  @DeleteDateColumn() deletedAt!: Date;
}

@Entity()
@TableInheritance({ column: { type: 'varchar', name: 'kind' } })
@FencedBy('card:<id>')
class Card {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar', { default: 'plain' }) label!: string;
  @Column('int', { default: 100 }) balance!: number;
  @Column('decimal', { precision: 8, scale: 2, default: 0 }) fee!: number;
  @Column('varchar', { transformer: asJson }) history!: string[];
  @Column('simple-json', { nullable: true }) limits!: { daily: number };
  @ManyToOne(() => Clerk, { nullable: true }) clerk!: Clerk | null;
  @LockTokenColumn() lockToken!: number;
}

@ChildEntity()
class GiftCard extends Card {
  @Column('varchar', { nullable: true }) greeting!: string;
}

@Entity()
class Charge {
  @PrimaryGeneratedColumn() id!: number;
  @ManyToOne(() => Card, { cascade: ['update'] }) card!: Card;
}

@Entity()
@FencedBy('shop:<id>')
class Shop {
  @PrimaryGeneratedColumn() id!: number;
  @Column('point') place!: string;
  @LockTokenColumn() lockToken!: number;
}

beforeAll(() => jest.spyOn(process, 'emitWarning').mockImplementation());

describeOnDatabases(['postgres', 'mariadb', 'sqlite'], 'the comparison of an early read', (start) => {
  let owners: Owners;
  beforeAll(async () => (owners = await Owners.on(await start(), [Card, GiftCard, Clerk, Charge])));
  afterAll(() => owners.stop());

  describe('with a second writer', () => {
    let owner: Owner;
    beforeAll(async () => (owner = await owners.add({}, { poolSize: 2 })));

    async function issue(values: Partial<Card> = {}) {
      const { manager } = owner.dataSource;
      const card = await manager.save(
        manager.create(GiftCard, { history: [], limits: { daily: 5 }, ...values }),
      );
      const { id } = card;
      const locked = (work: () => Promise<unknown>) => outcomeOf(owner.locks.withLock(`card:${id}`, work));
      return {
        id,
        card,
        manager,
        locked,
        load: () => manager.findOneByOrFail(GiftCard, { id }),
        other: (change: object) => apart(() => locked(() => manager.update(Card, id, change))),
      };
    }

    it.each([
      ['nobody', undefined, 'written'],
      ['an owner who changed nothing', { label: 'plain' }, 'written'],
      ['an owner who withdrew', { balance: 70 }, 'UNFENCED_WRITE'],
    ])('judges the save of an inserted object after %s', async (_, change, outcome) => {
      const { card, manager, locked, other } = await issue({ fee: 1.5 });
      if (change) await other(change);

      expect(await locked(() => manager.save(Object.assign(card, { label: 'active' })))).toBe(outcome);
    });

    it.each([
      [undefined, 'written'],
      [{ label: 'other' }, 'UNFENCED_WRITE'],
    ])('ignores what an afterLoad subscriber changes, after %j', async (change, outcome) => {
      const { id, manager, locked, load, other } = await issue();
      const afterLoad = (card: Card) => {
        card.label = card.label?.toUpperCase();
        if (card.limits) card.limits.daily *= 100;
      };
      owner.dataSource.subscribers.unshift({ afterLoad });
      await load().finally(() => owner.dataSource.subscribers.shift());
      if (change) await other(change);

      expect(await locked(() => manager.update(GiftCard, id, { label: 'new', limits: { daily: 1 } }))).toBe(
        outcome,
      );
    });

    it.each([
      [undefined, 'written'],
      [{ history: ['mine'] }, 'UNFENCED_WRITE'],
    ])('ignores an edit in place of transformed JSON, after %j', async (change, outcome) => {
      const { manager, locked, load, other } = await issue();
      const old = await load();
      old.history.push('mine');
      if (change) await other(change);

      expect(await locked(() => manager.save(old))).toBe(outcome);
    });

    it.each([
      ['a soft-deleted clerk', true, 'written'],
      ['no clerk, until another owner assigns one', false, 'UNFENCED_WRITE'],
    ])('knows the foreign key of a card with %s', async (_, hasClerk, outcome) => {
      const clerks = owner.repository(Clerk);
      const [gone, mine, theirs] = await clerks.save([{ deletedAt: new Date() }, {}, {}]);
      const { id, manager, locked, other } = await issue({ clerk: hasClerk ? gone : null });
      const { clerk } = await manager.findOneOrFail(GiftCard, { where: { id }, relations: { clerk: true } });
      if (!hasClerk) await other({ clerk: theirs });

      expect(clerk).toBeNull();
      expect(await locked(() => manager.update(GiftCard, id, { clerk: mine }))).toBe(outcome);
    });

    it('is rejected if the changed row was loaded as its base class', async () => {
      const { id, manager, locked, other } = await issue();
      const { balance } = await manager.findOneByOrFail(Card, { id });
      await other({ balance: 70 });

      expect(await locked(() => manager.update(GiftCard, id, { balance: balance - 10 }))).toBe(
        'UNFENCED_WRITE',
      );
    });

    it('saves an unchanged object that was loaded as its base class', async () => {
      const { id, manager, locked } = await issue();
      const old = await manager.findOneByOrFail(Card, { id });

      expect(await locked(() => manager.save(Object.assign(old, { balance: 90 })))).toBe('written');
    });

    it("is rejected if a cascade repeats another owner's withdrawal", async () => {
      const { id, manager, locked, load, other } = await issue();
      const card = Object.assign(await load(), { balance: 90 });
      await other({ balance: 90 });

      expect(await locked(() => manager.save(Charge, { card }))).toBe('UNFENCED_WRITE');
      expect(await manager.countBy(Charge, { card: { id } })).toBe(0);
    });

    it('compares more cascaded rows than the pool has connections, one call after another', async () => {
      const outcomes: string[] = [];
      for (let call = 0; call < 3; call += 1) {
        const { manager, locked, load } = await issue();
        const card = Object.assign(await load(), { balance: 90 });
        outcomes.push(await locked(() => manager.save(Charge, { card })));
      }

      expect(outcomes).toEqual(['written', 'written', 'written']);
    });
  });
});

describeOnMySqlDatabases('the comparison of an early read', (start) => {
  it('reads a point as TypeORM does', () =>
    withOwners(
      start,
      async (owners) => {
        const { locks, repository } = await owners.add();
        const shops = repository(Shop);
        const { id } = await shops.save({ place: 'POINT(1 2)' });
        const move = (place: string) =>
          outcomeOf(locks.withLock(`shop:${id}`, () => shops.update(id, { place })));
        await shops.findOneByOrFail({ id });
        expect(await move('POINT(3 4)')).toBe('written');

        await shops.findOneByOrFail({ id });
        await apart(() => move('POINT(5 6)'));
        expect(await move('POINT(7 8)')).toBe('UNFENCED_WRITE');
      },
      [Shop],
    ));
});
