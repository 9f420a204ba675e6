// Ordinary code around an insert: a subscriber that completes its row, an upsert of all columns, and a dropped child.
import {
  Column,
  Entity,
  type EntityManager,
  type EntitySubscriberInterface,
  ManyToOne,
  OneToMany,
  PrimaryColumn,
  PrimaryGeneratedColumn,
  type Relation,
} from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';

@Entity()
@FencedBy('receipt:<id>')
class Receipt {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar') number!: string;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('cart:<id>')
class Cart {
  @PrimaryColumn('int') id!: number;
  @OneToMany(() => Item, (item) => item.cart, { cascade: true }) items!: Relation<Item>[];
  @OneToMany(() => Coupon, (coupon) => coupon.cart, { cascade: true }) coupons!: Relation<Coupon>[];
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('cart:<cart.id>')
class Item {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 0 }) amount!: number;
  @ManyToOne(() => Cart, (cart) => cart.items) cart!: Relation<Cart>;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('cart:<cart.id>')
class Coupon {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Cart, (cart) => cart.coupons, { orphanedRowAction: 'delete' }) cart!: Relation<Cart>;
  @LockTokenColumn() lockToken!: number;
}

describeOnEachDialect('inserted rows', (start) => {
  let owners: Owners;
  let owner: Owner;
  let manager: EntityManager;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Receipt, Cart, Item, Coupon]);
    owner = await owners.add();
    ({ manager } = owner.dataSource);
  });
  afterAll(() => owners.stop());

  const underCart = <T>(id: number, work: () => Promise<T>) => owner.locks.withLock(`cart:${id}`, work);
  const newCart = (id: number) =>
    underCart(id, () => manager.save(Cart, { id, items: [{ id }], coupons: [{ id }] }));

  it('are guarded by as many subscribers for four entities as for one', async () => {
    const { dataSource } = await owners.add({}, { entities: [Receipt] });
    expect(owner.dataSource.subscribers).toHaveLength(dataSource.subscribers.length);
  });

  describe('with a subscriber that updates its row after the insert', () => {
    let target: number | undefined;
    const numbering: EntitySubscriberInterface<Receipt> = {
      listenTo: () => Receipt,
      afterInsert: ({ manager, entity: { id } }) =>
        manager.update(Receipt, { id: target ?? id }, { number: `R-${id}` }),
    };
    // The application's subscribers precede that of the guard.
    beforeAll(() => void owner.dataSource.subscribers.splice(1, 0, numbering));
    beforeEach(() => (target = undefined));

    it.each(['insert', 'save'] as const)('lets it do so in the transaction of %s()', async (method) => {
      const rows = [{ number: '' }, { number: '' }] as Receipt[];
      await manager.transaction<unknown>((inner) =>
        method === 'save' ? inner.save(Receipt, rows) : inner.insert(Receipt, rows),
      );
      for (const { id } of rows)
        expect(await manager.findOneBy(Receipt, { id })).toMatchObject({ number: `R-${id}` });
    });

    it('rejects its update without a transaction, where others can see the row', async () => {
      await expect(manager.insert(Receipt, { number: '' })).rejects.toMatchObject({
        code: 'UNFENCED_WRITE',
        message: expect.stringContaining('in one transaction'),
      });
    });

    it('rejects its update of an older row', async () => {
      target = (await manager.save(Receipt, { number: '' })).id;
      await expect(
        manager.transaction((inner) => inner.insert(Receipt, { number: '' })),
      ).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    });
  });

  describe('in orUpdate() with all columns of the metadata', () => {
    const upsert = (id: number, cartId: number) => {
      const all = owner.dataSource.getMetadata(Item).columns.map(({ databaseName }) => databaseName);
      const values = { id, amount: 5, cart: { id: cartId } };
      return underCart(cartId, () =>
        manager.createQueryBuilder().insert().into(Item).values(values).orUpdate(all, ['id']).execute(),
      );
    };

    it('updates a row of its lock', async () => {
      await newCart(1);
      await upsert(1, 1);
      expect(await manager.findOneBy(Item, { id: 1 })).toMatchObject({ amount: 5 });
    });

    it('rejects a row of another lock', async () => {
      await newCart(2);
      await newCart(3);
      await expect(upsert(2, 3)).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await manager.findOneBy(Item, { id: 2 })).toMatchObject({ amount: 0 });
    });
  });

  describe('that are dropped from the list of their parent', () => {
    const drop = (id: number, list: 'items' | 'coupons') =>
      underCart(id, async () => {
        const cart = await manager.findOneOrFail(Cart, { where: { id }, relations: { [list]: true } });
        await manager.save(Object.assign(cart, { [list]: [] }));
      });

    it('are kept under the default orphan action, and the error names the fix', async () => {
      await newCart(4);
      await expect(drop(4, 'items')).rejects.toThrow("orphanedRowAction: 'delete'");
      expect(await manager.countBy(Item, { cart: { id: 4 } })).toBe(1);
    });

    it('are deleted with that fix', async () => {
      await newCart(5);
      await drop(5, 'coupons');
      expect(await manager.countBy(Coupon, { id: 5 })).toBe(0);
    });
  });
});
