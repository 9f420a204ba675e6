// The check of an early read, for each way in which the application can get its object.
import { FencedBy, lockTokenColumn, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';
import {
  ChildEntity,
  Column,
  DeleteDateColumn,
  Entity,
  type EntityManager,
  EntitySchema,
  type EntityTarget,
  JoinTable,
  ManyToMany,
  ManyToOne,
  type ObjectLiteral,
  PrimaryColumn,
  type SelectQueryBuilder,
  TableInheritance,
} from 'typeorm';
import type { QueryResultCache } from 'typeorm/cache/QueryResultCache.js';
import type { QueryResultCacheOptions } from 'typeorm/cache/QueryResultCacheOptions.js';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, type OwnerOptions, Owners, withOwners } from '../../../support/owners.js';
import { apart, outcomeOf } from './contention.js';

@Entity()
class Clerk {
  @PrimaryColumn('int') id!: number;
  @DeleteDateColumn() deletedAt!: Date;
}

@Entity()
@TableInheritance({ column: { type: 'varchar', name: 'kind' } })
@FencedBy('card:<id>')
class Card {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 100 }) balance!: number;
  @Column('simple-json', { default: '{"daily":5}' }) limits!: { daily: number };
  @ManyToOne(() => Clerk, { nullable: true }) clerk!: Clerk | null;
  @LockTokenColumn() lockToken!: number;
}

@ChildEntity()
class GiftCard extends Card {}

@Entity()
class Charge {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Card, { nullable: true }) card!: Card | null;
  @ManyToMany(() => Card) @JoinTable() spareCards!: Card[];
}

@Entity()
@FencedBy('card:<id>')
class WithAccessor {
  #clerks: Clerk[] | undefined;
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 100 }) balance!: number;
  @LockTokenColumn() lockToken!: number;

  @ManyToMany(() => Clerk)
  @JoinTable()
  get clerks(): Clerk[] | undefined {
    return this.#clerks;
  }
  set clerks(clerks: Clerk[] | undefined) {
    this.#clerks = clerks;
  }
}

class Staff {
  @ManyToMany(() => Clerk) @JoinTable() clerks!: Clerk[];
}

@Entity()
@FencedBy('card:<id>')
class WithEmbedded {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 100 }) balance!: number;
  @Column(() => Staff) staff!: Staff;
  @LockTokenColumn() lockToken!: number;
}

const Agent = new EntitySchema({ name: 'agent', columns: { id: { type: 'int', primary: true } } });
const WithoutClass = new EntitySchema<ObjectLiteral>({
  name: 'without_class',
  columns: {
    id: { type: 'int', primary: true },
    balance: { type: 'int', default: 100 },
    lockToken: lockTokenColumn('card:<id>'),
  },
  relations: {
    clerks: { type: 'many-to-many', target: 'agent', joinTable: true },
    issuer: { type: 'many-to-one', target: 'agent' },
  },
});

@Entity()
class Office {
  @PrimaryColumn('int') id!: number;
}

let convertedIds = 0;
const counted = { to: (id: number) => id, from: (id: number) => ((convertedIds += 1), id) };

@Entity()
@FencedBy('card:<id>')
class Permit {
  @PrimaryColumn('int', { transformer: counted }) id!: number;
  @ManyToOne(() => Office, { createForeignKeyConstraints: false }) issuer!: Office | null;
  @ManyToMany(() => Clerk) @JoinTable() clerks!: Clerk[];
  @LockTokenColumn() lockToken!: number;
}

// TypeORM orders decorated classes as they are declared, and schemas as they are listed.
class Voucher {
  id!: number;
  balance!: number;
}
class MealVoucher extends Voucher {}
const columns = {
  id: { type: 'int', primary: true },
  balance: { type: 'int', default: 100 },
  lockToken: lockTokenColumn('card:<id>'),
} as const;
const VOUCHER = new EntitySchema<ObjectLiteral>({ name: 'Voucher', target: Voucher, columns }) as never;
const MEAL_VOUCHER = new EntitySchema<ObjectLiteral>({
  name: 'MealVoucher',
  target: MealVoucher,
  columns,
}) as never;

const OTHERS = [
  Clerk,
  Charge,
  WithAccessor,
  WithEmbedded,
  Office,
  Permit,
  Agent as never,
  WithoutClass as never,
];

/** A query cache outside the database, as Redis is. Its results never expire. */
function cacheInMemory(): QueryResultCache {
  const results = new Map<unknown, QueryResultCacheOptions>();
  const nothing = () => Promise.resolve();
  return {
    ...{ connect: nothing, disconnect: nothing, synchronize: nothing, clear: nothing, remove: nothing },
    getFromCache: async ({ query }) => results.get(query),
    storeInCache: async (result) => void results.set(result.query, result),
    isExpired: () => false,
  };
}

describeOnDatabases(['postgres'], 'an early read', (start) => {
  let owners: Owners;
  let owner: Owner;
  let replica: Owner;
  let manager: EntityManager;
  let id = 0;

  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    owners = await Owners.on(await start(), [Card, GiftCard, VOUCHER, MEAL_VOUCHER, ...OTHERS]);
    owner = await owners.add({}, { cache: { provider: cacheInMemory } });
    replica = await owners.add({ readOnly: true });
    ({ manager } = owner.dataSource);
    await manager.insert(Clerk, [{ id: 1 }, { id: 2, deletedAt: new Date() }]);
    await manager.insert(Agent, { id: 1 });
    await manager.insert(Office, { id: 1 });
  });
  beforeEach(async () => {
    await insert(GiftCard, (id += 2));
    owner.events.length = 0;
  });
  afterAll(() => owners.stop());

  const insert = (entity: EntityTarget<ObjectLiteral>, rowId: number) =>
    unfenced('the row is there already', () => manager.insert(entity, { id: rowId }));
  const locked = (work: () => Promise<unknown>, by = owner, rowId = id) =>
    outcomeOf(by.locks.withLock(`card:${rowId}`, work));
  const withdraw30 = () => apart(() => locked(() => manager.decrement(Card, { id }, 'balance', 30)));
  const balance = async (rowId = id) => (await manager.findOneByOrFail(Card, { id: rowId })).balance;
  const reports = ({ events } = owner) => events.filter(({ type }) => type === 'guard-violation');

  it('is rejected if it came from the query cache, and its row has changed', async () => {
    const load = () => manager.findOneOrFail(GiftCard, { where: { id }, cache: true });
    await apart(load);
    await withdraw30();
    const card = await load();
    card.balance -= 10;

    expect([card.balance, await locked(() => manager.save(card))]).toEqual([90, 'UNFENCED_WRITE']);
    expect(await balance()).toBe(70);
  });

  it('does not stop its object from being saved as a new row with another id', async () => {
    const template = await manager.findOneByOrFail(GiftCard, { id });
    await withdraw30();
    template.id += 1;

    expect(await locked(() => manager.save(template), owner, id + 1)).toBe('written');
    expect([await balance(), await balance(id + 1)]).toEqual([70, 100]);
  });

  it.each([
    ['before', [GiftCard, Card]],
    ['after', [Card, GiftCard]],
  ])('of a subclass that is listed %s its base class is reported once', async (_, entities) => {
    const by = await owners.add({}, { entities: [...entities, ...OTHERS] });
    const cards = by.repository(GiftCard);
    await cards.findOneByOrFail({ id });

    expect(await locked(() => cards.update(id, { balance: 90 }), by)).toBe('written');
    expect(reports(by)).toHaveLength(1);
  });

  it.each([
    ['before', [MEAL_VOUCHER, VOUCHER]],
    ['after', [VOUCHER, MEAL_VOUCHER]],
  ])('of a subclass whose schema is listed %s that of its base class is checked', async (_, entities) => {
    const by = await owners.add({}, { entities });
    const vouchers = by.repository(MealVoucher);
    await insert(MealVoucher, id);
    const { balance } = await vouchers.findOneByOrFail({ id });
    await apart(() => locked(() => vouchers.decrement({ id }, 'balance', 30), by));

    expect(await locked(() => vouchers.update(id, { balance: balance - 10 }), by)).toBe('UNFENCED_WRITE');
  });

  it('without the primary key cannot be compared, and its rejection names no changed column', async () => {
    const card = await manager
      .createQueryBuilder(GiftCard, 'card')
      .select('card.balance')
      .where({ id })
      .getOneOrFail();
    Object.assign(card, { id, balance: card.balance - 10 });

    await expect(owner.locks.withLock(`card:${id}`, () => manager.save(card))).rejects.toThrow(
      'so save() could undo what others have written since',
    );
  });

  describe('converts no further ids', () => {
    async function furtherConversions(relations: object): Promise<number> {
      const conversionsOf = async ({ repository }: Owner) => {
        convertedIds = 0;
        await repository(Permit).find({ where: { id }, relations });
        return convertedIds;
      };
      return (await conversionsOf(owner)) - (await conversionsOf(await owners.add({ plain: true })));
    }

    it('if its join has found the parent', async () => {
      await locked(() => manager.insert(Permit, { id, issuer: { id: 1 } }));

      expect(await furtherConversions({ issuer: true })).toBe(0);
    });

    it('for the join of a list', async () => {
      await insert(Permit, id);

      expect(await furtherConversions({ issuer: true, clerks: true })).toBe(
        await furtherConversions({ issuer: true }),
      );
    });
  });

  describe('whose join leaves a relation null', () => {
    const join = (alias = 'permit') =>
      manager.createQueryBuilder(Permit, alias).leftJoinAndSelect(`${alias}.issuer`, 'issuer').where({ id });

    describe.each<[string, number | null, () => SelectQueryBuilder<Permit>]>([
      ['the parent is gone', 99, join],
      ['the parent is gone, under a long alias', 99, () => join('p'.repeat(62))],
      [
        'there is no parent, and the foreign key is not selected',
        null,
        () => join().select(['permit.id', 'issuer']),
      ],
    ])('because %s', (_, issuerId, query) => {
      it.each([
        ['unchanged', issuerId, 'written'],
        ['changed', 2, 'UNFENCED_WRITE'],
      ])('knows that the foreign key is %s', async (_state, storedId, outcome) => {
        const issuer = (parentId: number | null) => ({ issuer: parentId === null ? null : { id: parentId } });
        await locked(() => manager.insert(Permit, { id, ...issuer(issuerId) }));
        expect(await query().getOne()).toMatchObject({ issuer: null });
        await apart(() => locked(() => manager.update(Permit, id, issuer(storedId))));

        expect(await locked(() => manager.update(Permit, id, issuer(3)))).toBe(outcome);
      });
    });
  });

  it('knows the foreign keys of a nested join, although some rows have no parent', async () => {
    await locked(() => manager.update(Card, id, { clerk: { id: 2 } }));
    await manager.insert(Charge, [{ id }, { id: id + 1, card: { id } }]);
    const charges = await manager.find(Charge, {
      where: [{ id }, { id: id + 1 }],
      relations: { card: { clerk: true } },
      order: { id: 'ASC' },
    });

    expect(charges).toMatchObject([{ card: null }, { card: { clerk: null } }]);
    expect(await locked(() => manager.update(Card, id, { clerk: { id: 1 } }))).toBe('written');
  });

  describe('that is followed by a save() of related rows', () => {
    const clerks = [{ id: 1 }];

    it.each<[string, EntityTarget<ObjectLiteral>, object, object]>([
      ['behind an accessor', WithAccessor, { clerks: true }, { clerks }],
      ['in an embedded object', WithEmbedded, { staff: { clerks: true } }, { staff: { clerks } }],
      ['of an entity without a class', WithoutClass, { clerks: true }, { clerks }],
    ])('is rejected if it has loaded them %s', async (_, entity, relations, related) => {
      await insert(entity, id);
      await manager.findOneOrFail(entity, { where: { id }, relations });

      expect(await locked(() => manager.save(entity, { id, balance: 90, ...related }))).toBe(
        'UNFENCED_WRITE',
      );
    });

    it('passes if it has loaded only the parent of its row', async () => {
      await insert(WithoutClass, id);
      await manager.findOneOrFail(WithoutClass, { where: { id }, relations: { issuer: true } });

      expect(await locked(() => manager.save(WithoutClass, { id, balance: 90, clerks }))).toBe('written');
    });

    it('passes if an entity without a class was loaded without them', async () => {
      await insert(WithoutClass, id);
      await manager.findOneByOrFail(WithoutClass, { id });

      expect(await locked(() => manager.save(WithoutClass, { id, balance: 90, clerks }))).toBe('written');
    });
  });

  describe('between two locked calls of one transaction', () => {
    const run = (options: OwnerOptions, between: (change: () => Promise<unknown>) => unknown) =>
      owners.add(options).then(({ dataSource, locks }) =>
        dataSource.transaction(async (transaction) => {
          const call = (work: () => Promise<unknown>) => locks.withLock(`card:${id}`, { transaction }, work);
          const withdraw = () => call(() => transaction.decrement(Card, { id }, 'balance', 30));
          await withdraw();
          const card = await transaction.findOneByOrFail(GiftCard, { id });
          await between(withdraw);
          card.balance -= 10;
          await call(() => transaction.save(card));
        }),
      );

    it('counts as a read under the lock that the transaction retains', async () => {
      expect(await outcomeOf(run({ readBeforeLock: 'refuse' }, () => undefined))).toBe('written');
      expect(await balance()).toBe(60);
    });

    it('is rejected if a further call has come between', async () => {
      expect(await outcomeOf(run({}, (withdraw) => withdraw()))).toBe('UNFENCED_WRITE');
      expect(await balance()).toBe(100);
    });
  });

  describe.each([
    ['the guarded DataSource', () => manager],
    ['a DataSource with readOnly', () => replica.dataSource.manager],
  ])('from %s', (_, reader) => {
    it('may load the ids of related fenced rows', async () => {
      await locked(() => manager.save(Charge, { id, spareCards: [{ id }] }));

      expect(await reader().findOne(Charge, { where: { id }, loadRelationIds: true })).toMatchObject({
        spareCards: [id],
      });
    });

    it.each([Card, GiftCard])('through the base class is checked in a write of %p', async (entity) => {
      const card = await reader().findOneByOrFail(Card, { id });
      await withdraw30();

      expect(await locked(() => manager.update(entity, id, { balance: card.balance - 10 }))).toBe(
        'UNFENCED_WRITE',
      );
    });

    it('is not reported for a write with the token of another process', async () => {
      const write = async (expectedLockToken: number) => {
        const { balance } = await reader().findOneByOrFail(GiftCard, { id });
        await manager.save(GiftCard, { id, balance: balance - 10 }, { data: { expectedLockToken } });
      };
      await owner.locks.withLock(`card:${id}`, ({ token }) => apart(() => write(token)));

      expect([await balance(), reports()]).toEqual([90, []]);
    });

    it('is not changed by an edit in place of its JSON', async () => {
      const card = await reader().findOneByOrFail(GiftCard, { id });
      card.limits.daily += 1;

      expect(await locked(() => manager.save(card))).toBe('written');
    });
  });
});

describeOnDatabases(['sqlite'], 'a read under a lock', (start) => {
  it('is not early, although its serializable transaction has read before the lock', () =>
    withOwners(
      start,
      async (owners) => {
        const { dataSource, locks } = await owners.add({ readBeforeLock: 'refuse' });
        await unfenced('the row is there already', () => dataSource.manager.insert(GiftCard, { id: 1 }));
        await dataSource.transaction('SERIALIZABLE', async (transaction) => {
          await transaction.count(Clerk);
          await locks.withLock('card:1', { transaction }, async () => {
            const card = await transaction.findOneByOrFail(GiftCard, { id: 1 });
            await transaction.save(Object.assign(card, { balance: 90 }));
          });
        });

        expect(await dataSource.manager.find(GiftCard)).toMatchObject([{ balance: 90 }]);
      },
      [Card, GiftCard, Clerk],
    ));
});
