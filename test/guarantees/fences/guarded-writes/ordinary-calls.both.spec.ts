// Calls that work in plain TypeORM also work for the owner of a lock, and are rejected for a stale owner.

import {
  AfterUpdate,
  BeforeUpdate,
  Brackets,
  Column,
  DataSource,
  Entity,
  type EntitySubscriberInterface,
  ManyToOne,
  OneToMany,
  PrimaryColumn,
  PrimaryGeneratedColumn,
  type Repository,
} from 'typeorm';

import { FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../../support/databases.js';
import { contents, elsewhere, type Owner, Owners } from '../../../support/owners.js';

@Entity()
@FencedBy('customer:<id>')
class Customer {
  @PrimaryColumn('int') id!: number;
  @Column('varchar', { default: '' }) password!: string;
  @ManyToOne(() => Customer, (customer) => customer.invited, { createForeignKeyConstraints: false })
  inviter?: object;
  @OneToMany(() => Customer, (customer) => customer.inviter) invited?: object[];
  @LockTokenColumn() lockToken!: number;
  #audits = 0;

  @BeforeUpdate() hash() {
    this.password = `hash(${this.password})`;
  }

  @AfterUpdate() audit() {
    this.#audits += 1;
  }

  audits() {
    return this.#audits;
  }
}

@Entity()
@FencedBy('product:<id>')
class Product {
  @PrimaryGeneratedColumn({ type: 'int' }) id!: number;
  @Column('varchar', { unique: true }) sku!: string;
  @Column('int') price!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
class Review {
  @PrimaryGeneratedColumn({ type: 'int' }) id!: number;
  @ManyToOne(() => Product, { createForeignKeyConstraints: false }) product!: Product;
}

class PriceChange {
  price = 1;
}

describeOnEachDatabase('With the guard', (start, dialect) => {
  let owners: Owners, owner: Owner, successor: Owner, observer: Owner;
  let customers: Repository<Customer>, products: Repository<Product>;
  let id = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Customer, Product, Review]);
    [owner, successor] = [await owners.add(), await owners.add()];
    observer = await owners.add({ mode: 'observe' });
    [customers, products] = [owner.repository(Customer), owner.repository(Product)];
  });
  beforeEach(() => void (id += 10));
  afterAll(() => owners.stop());

  const locked = <T>(work: () => Promise<T>) => owner.locks.withLock(`customer:${id}`, work);
  const password = async () => (await customers.findOneBy({ id }))?.password;
  const newProduct = (sku = `${id}`) => products.save({ sku, price: 0 });
  const insert = () => customers.createQueryBuilder().insert();

  async function expectRejectedWhenStale(key: string, write: () => Promise<unknown>) {
    const before = await contents(owner);
    const stale = owner.locks.withLock(key, async (lease) => {
      await (await owners.takeOver(lease, successor)).release();
      await write();
    });
    await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await contents(owner)).toEqual(before);
  }

  it.each(['enforcing', 'observing', 'unfenced'])(
    'update() runs the listeners of its entity: %s',
    async (mode) => {
      await customers.insert({ id });
      const { locks, dataSource } = mode === 'observing' ? observer : owner;
      const values = customers.create({ password: 'secret' });
      const update = () => dataSource.manager.update(Customer, id, values);
      await (mode === 'unfenced' ? unfenced('a reset', update) : locks.withLock(`customer:${id}`, update));
      expect([await password(), values.audits(), values.lockToken]).toEqual(['hash(secret)', 1, undefined]);
    },
  );

  it.each([
    ['a plain object', { price: 1 }],
    ['a DTO', new PriceChange()],
    ['a frozen entity', Object.freeze(Object.assign(new Product(), { price: 1 }))],
  ])('a subscriber gets a copy of %s that serves several updates, with its class', async (_, values) => {
    const product = await newProduct();
    const classes: unknown[] = [];
    const subscriber: EntitySubscriberInterface = {
      beforeUpdate({ entity }) {
        classes.push(entity!.constructor);
        entity!['price'] *= 100;
      },
    };
    owner.dataSource.subscribers.push(subscriber);
    const update = () => products.update(product.id, values);
    await owner.locks
      .withLock(`product:${product.id}`, () => update().then(update))
      .finally(() => owner.dataSource.subscribers.pop());
    expect(classes).toEqual([values.constructor, values.constructor]);
    expect(await products.countBy({ id: product.id, price: 100 })).toBe(1);
  });

  it('find() loads the ids of fenced relations', async () => {
    await customers.insert([{ id }, { id: id + 1, inviter: { id } }]);
    const find = () => customers.findOne({ where: { id }, loadRelationIds: true });
    expect([await find(), await locked(find)]).toMatchObject([{ invited: [id + 1] }, { invited: [id + 1] }]);
  });

  it.each([
    ['a list of columns', () => insert().into(Customer, ['id', 'password'])],
    ['a cloned builder', () => insert().clone()],
  ])('only the owner inserts with %s', async (_, builder) => {
    const write = () => builder().values({ id, password: 'new' }).execute();
    await expectRejectedWhenStale(`customer:${id}`, write);
    await locked(write);
    expect(await password()).toBe('new');
  });

  // TypeORM 0.3, which still has connect(), builds no valid conflict clause for an empty list.
  if (!('connect' in DataSource.prototype))
    it("orUpdate([]) inserts only the owner's row, and leaves an existing one as it is", async () => {
      for (const value of ['first', 'second']) {
        const write = () => insert().values({ id, password: value }).orUpdate([], ['id']).execute();
        await expectRejectedWhenStale(`customer:${id}`, write);
        await locked(write);
        expect(await password()).toBe('first');
      }
    });

  it.each([
    ['update', () => customers.createQueryBuilder().update().set({ password: 'new' }), 'new'],
    ['delete', () => customers.createQueryBuilder().delete(), undefined],
  ])('only the owner executes the clone of a builder for %s', async (_, builder, expected) => {
    await customers.insert({ id });
    const write = () => builder().where({ id }).clone().clone().execute();
    await expectRejectedWhenStale(`customer:${id}`, write);
    await locked(write);
    expect(await password()).toBe(expected);
  });

  it('criteria can name the token column', async () => {
    await customers.insert({ id });
    const affected = await owner.locks.withLock(`customer:${id}`, async ({ token }) => [
      (await customers.update({ id, lockToken: 0 }, { password: 'first' })).affected,
      (await customers.update({ id, lockToken: 0 }, { password: 'second' })).affected,
      (await customers.delete({ id, lockToken: token })).affected,
    ]);
    expect(affected).toEqual([1, 0, 1]);
  });

  describe('a loaded entity, whose token is an undefined class field,', () => {
    const load = async (sku?: string) => products.findOneByOrFail({ id: (await newProduct(sku)).id });
    const deletion = (rows: Repository<Product>) => rows.createQueryBuilder().delete().where('1 = 1');

    it.each(
      Object.entries<(rows: Repository<Product>, product: Product) => Promise<unknown>>({
        'delete()': (rows, product) => rows.delete(product),
        'update()': (rows, product) => rows.update(product, { price: 1 }),
        'increment()': (rows, product) => rows.increment(product, 'price', 1),
        'andWhere() with a list': (rows, product) => deletion(rows).andWhere([product]).execute(),
        Brackets: (rows, product) =>
          deletion(rows)
            .andWhere(new Brackets((inner) => inner.where(product)))
            .execute(),
      }),
    )('selects its row in %s, unless the owner is stale', async (_, write) => {
      const [product, observed] = [await elsewhere(load), await elsewhere(() => load(`observed ${id}`))];
      await expectRejectedWhenStale(`product:${product.id}`, () => write(products, product));
      expect([
        await owner.locks.withLock(`product:${product.id}`, () => write(products, product)),
        await observer.locks.withLock(`product:${observed.id}`, () =>
          write(observer.repository(Product), observed),
        ),
      ]).toMatchObject([{ affected: 1 }, { affected: 1 }]);
    });

    it('selects its row in a query, also through a relation', async () => {
      const product = await load();
      await owner.repository(Review).insert({ product });
      expect(Object.keys(product)).toContain('lockToken');
      expect(await products.findBy(product)).toEqual([product]);
      expect(await products.createQueryBuilder().where(product).getMany()).toEqual([product]);
      expect(await owner.repository(Review).countBy({ product })).toBe(1);
    });

    it('still compares its other columns, and a token that it has', async () => {
      const product = await load();
      for (const change of [{ price: 1 }, { lockToken: 1 }])
        expect(await products.countBy(Object.assign(new Product(), product, change))).toBe(0);
    });

    it('differs from plain criteria with an undefined token, which delete nothing', async () => {
      const criteria = { id: (await load()).id, lockToken: undefined };
      await Promise.allSettled([
        owner.locks.withLock(`product:${criteria.id}`, () => deletion(products).andWhere(criteria).execute()),
      ]);
      expect(await products.countBy({ id: criteria.id })).toBe(1);
    });
  });

  it('each parallel write of a stale transaction gets FENCED_OUT', async () => {
    await customers.insert({ id });
    let codes: unknown[] = [];
    await expectRejectedWhenStale(`customer:${id}`, () =>
      owner.dataSource.transaction(async (manager) => {
        const writes = ['first', 'second'].map((value) => manager.update(Customer, id, { password: value }));
        codes = await Promise.all(writes.map((write) => write.catch(({ code }) => code)));
      }),
    );
    expect(codes).toEqual(['FENCED_OUT', 'FENCED_OUT']);
  });

  if (dialect === 'postgres')
    it('an INSERT in a common table expression is rejected with a fix that works', async () => {
      const insertion = () => insert().values({ id, password: 'new' }).returning('id');
      const query = owner.dataSource.createQueryBuilder().addCommonTableExpression(insertion(), 'added');
      await expect(locked(() => query.select('id').from('added', 'added').getRawMany())).rejects.toThrow(
        /not sent\. The guard cannot check a write inside a common table expression/,
      );
      await locked(() => insertion().execute());
      expect(await password()).toBe('new');
    });

  it('only the owner upserts a row with an auto-increment id by a unique column', async () => {
    const [product, other] = [await newProduct(), await newProduct(`other ${id}`)];
    const key = `product:${product.id}`;
    const upsert = (values: object) => () =>
      products
        .createQueryBuilder()
        .insert()
        .values({ ...values, price: 5 })
        .orUpdate(['price'], ['sku'])
        .execute();
    await expectRejectedWhenStale(key, upsert(product));
    await expect(
      owner.locks.withLock('product:9999', upsert({ id: 9999, sku: other.sku })),
    ).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await owner.locks.withLock(key, upsert(product));
    expect(await products.findBy({ price: 5 })).toMatchObject([{ id: product.id }]);
  });

  it('an upsert that would give its row a new id names the fix', async () => {
    const { id: productId, sku } = await newProduct();
    const upsert = (values: object) =>
      owner.locks.withLock(`product:${productId}`, () => products.upsert(values, ['sku']));
    const outcome = await upsert({ id: productId, sku, price: 6 }).then(() => 'passes', String);
    expect(outcome).toMatch(owner.dataSource.options.type === 'postgres' ? 'Leave <id> out' : 'passes');
    await upsert({ sku, price: 7 });
    expect(await products.findBy({ sku })).toMatchObject([{ id: productId, price: 7 }]);
  });
});
