// Query builders that are incomplete, are reused, or do not come from the guarded DataSource.
import {
  Column,
  Entity,
  type EntityManager,
  type EntitySubscriberInterface,
  InsertQueryBuilder,
  PrimaryGeneratedColumn,
  type QueryRunner,
  type UpdateQueryBuilder,
  UpdateValuesMissingError,
} from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { Opened } from '../../../support/opened.js';
import { contents, type Owner, type Owners, seed, withOwners } from '../../../support/owners.js';
import { useHeldInvoice } from './held-invoice.js';

@Entity()
@FencedBy('product:<id>', { unfencedWrites: 'warn' })
class Product {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar', { unique: true }) sku!: string;
  @Column('int', { default: 0 }) stock!: number;
  @LockTokenColumn() lockToken?: number;
}

let owners: Owners, owner: Owner, successor: Owner, id: string, lease: Lease;

const builder = (by = owner) => by.dataSource.createQueryBuilder();
const stored = (row = id) =>
  owner.repository(Invoice).findOneOrFail({ where: { id: row }, withDeleted: true });
const violationsOf = ({ events }: Owner) => events.filter(({ type }) => type === 'guard-violation');

async function expectRejected(error: object, write: () => Promise<unknown>): Promise<void> {
  const before = await contents(owner);
  await expect(write()).rejects.toMatchObject(error);
  expect(await contents(owner)).toEqual(before);
}

beforeEach(() => void jest.spyOn(process, 'emitWarning').mockImplementation());
afterEach(() => jest.restoreAllMocks());

describeOnDatabases(['sqlite'], 'A query builder', (start) => {
  const opened = new Opened();
  useHeldInvoice(start, {}, (held) => ({ owners, owner, successor, id, lease } = held));
  beforeEach(() => owner.repository(Label).save([{ name: 'a' }, { name: 'b' }]));

  function subscribe(subscriber: EntitySubscriberInterface): void {
    owner.dataSource.subscribers.push(subscriber);
    opened.atEnd(async () => owner.dataSource.subscribers.pop());
  }

  it('without values fails as in TypeORM', async () => {
    const update = () => builder().update(Invoice).where({ id }).execute();
    await expect(lease.run(update)).rejects.toThrow(UpdateValuesMissingError);
  });

  it('without criteria deletes only if the lock protects all rows', async () => {
    const deleteLines = () => lease.run(() => builder().delete().from(InvoiceLine).execute());
    expect(await deleteLines()).toMatchObject({ affected: 1 });
    await seed(owner, `${id}-b`);
    await expectRejected({ code: 'FENCED_OUT' }, deleteLines);
  });

  it('passes the values of an entity without a lock to subscribers as they are', async () => {
    subscribe({
      listenTo: () => Label,
      beforeUpdate: ({ entity }) => void Object.assign(entity!, { name: 'b' }),
    });
    const values = { name: 'B' };
    await builder().update(Label).set(values).where({ name: 'b' }).execute();
    expect(values).toEqual({ name: 'b' });
  });

  it('inserts inside unfenced() a row whose key has been locked', async () => {
    await owner.locks.withLock(`invoice:${id}-new`, () => undefined);
    const insert = () =>
      builder()
        .insert()
        .into(Invoice)
        .values({ id: `${id}-new` })
        .execute();
    await expectRejected({ code: 'UNFENCED_WRITE' }, insert);
    await unfenced('an import', insert);
    expect(await stored(`${id}-new`)).toMatchObject({ status: 'READY' });
  });

  describe('of a stale owner', () => {
    beforeEach(async () => (await owners.takeOver(lease, successor)).release());
    const inTransaction = (work: (manager: EntityManager) => Promise<unknown>) =>
      lease.run(() => owner.dataSource.transaction(work));

    it('is rejected by the NOT NULL of the token column', async () => {
      const update = () => builder().update(Invoice).set({ paid: 1 }).where({ id }).execute();
      const cause = { code: 'SQLITE_CONSTRAINT_NOTNULL' };
      await expectRejected({ code: 'FENCED_OUT', cause }, () => lease.run(update));
    });

    it('is rejected if it deletes no row', async () => {
      const remove = () => builder().delete().from(Invoice).where({ id, status: 'NO SUCH' }).execute();
      await expect(lease.run(remove)).rejects.toMatchObject({ code: 'FENCED_OUT' });
    });

    it('lets its transaction commit if it updates no row, and nothing else is written', async () => {
      const update = (manager: EntityManager) =>
        manager.update(Invoice, { id, status: 'NO SUCH' }, { paid: 1 });
      expect(await inTransaction(update)).toMatchObject({ affected: 0 });
    });

    it('does not let its transaction commit if its insert fails for another reason', async () => {
      const work = async (manager: EntityManager) => {
        await manager.insert(Label, { name: 'inserted' });
        const line = { invoice: { id }, text: () => 'no_such_function()' };
        await expect(manager.insert(InvoiceLine, line)).rejects.toThrow('no such function');
      };
      await expectRejected({ code: 'FENCED_OUT' }, () => inTransaction(work));
    });
  });

  it('with andWhere() alone is guarded', async () => {
    await seed(owner, `${id}-b`);
    const pay = (row: string) =>
      lease.run(() => builder().update(Invoice).set({ paid: 1 }).andWhere({ id: row }).execute());
    expect(await pay(id)).toMatchObject({ affected: 1 });
    await expectRejected({ code: 'FENCED_OUT' }, () => pay(`${id}-b`));
  });

  it('for a table without an entity keeps its criteria', async () => {
    await owner.dataSource.query("CREATE TABLE imported AS SELECT 'a' AS name");
    await builder().insert().into('imported').values({ name: 'b' }).execute();
    const found = builder().select('i.name', 'name').from('imported', 'i');
    await builder().delete().from('imported').where({ name: 'a' }).execute();
    expect(await found.getRawMany()).toEqual([{ name: 'b' }]);
  });

  it('is not sent if its SQL has no place for the guard', async () => {
    const softDelete = builder().softDelete().from(Invoice).where({ id });
    const prototype = Object.getPrototypeOf(softDelete) as { createUpdateExpression(): string };
    jest.spyOn(prototype, 'createUpdateExpression').mockReturnValue('update invoice set deletedAt = 1');
    const message = expect.stringContaining('TypeORM built a statement without SET ; it was not sent');
    await expectRejected({ message }, () => lease.run(() => softDelete.execute()));
  });

  it('keeps the wrapper of the application when it is pointed at another relation', async () => {
    const first = builder().relation(Invoice, 'lines');
    const add = first.add.bind(first);
    jest.spyOn(first, 'add').mockImplementation((name: string) => add(name.toLowerCase()));
    const label = () => first.relation('labels').of(id).add('A');
    await expectRejected({ code: 'UNFENCED_WRITE' }, label);
    await lease.run(label);
    expect(await first.loadMany()).toEqual([{ name: 'a' }]);
  });

  it('cannot insert junction rows from a SELECT, also during a save()', async () => {
    const copyLabels = (manager: EntityManager) =>
      manager
        .createQueryBuilder()
        .insert()
        .into('invoice_labels_label', ['invoiceId', 'labelName'])
        .valuesFromSelect((select) => select.select(`'${id}'`).addSelect('l.name').from(Label, 'l'))
        .execute();
    subscribe({ listenTo: () => Invoice, afterUpdate: ({ manager }) => copyLabels(manager) });
    const save = () => owner.repository(Invoice).save({ id, paid: 1 });
    await expectRejected({ code: 'UNFENCED_WRITE' }, () => lease.run(save));
  });

  it("that was created with new inserts without a lock under 'warn', and is reported", async () => {
    const lenient = await owners.add({ unfencedWrites: 'warn' });
    await new InsertQueryBuilder(lenient.dataSource).insert().into(Invoice).values({ id: 'new' }).execute();
    expect(await stored('new')).toMatchObject({ status: 'READY' });
    expect(violationsOf(lenient)).toMatchObject([{ kind: 'unguardable' }]);
  });

  it('that names one row by its column in SQL gets no advice for bulk writes', async () => {
    const update = builder().update(InvoiceLine).set({ text: '' }).where('"invoiceId" = :id', { id });
    await expect(update.execute()).rejects.toThrow("Put @Locked('invoice:<0>')");
  });

  it('is not advised for a raw REPLACE, which has no guarded form', async () => {
    const replace = () => owner.dataSource.query(`REPLACE INTO invoice (id, version) VALUES ('${id}', 1)`);
    const message = expect.stringContaining(
      'REPLACE in SQL cannot be guarded. It was not sent. If no lock is',
    );
    await expectRejected({ code: 'UNFENCED_WRITE', message }, () => lease.run(replace));
  });
});

describeOnDatabases(['postgres'], 'An update with a common table expression', (start) => {
  useHeldInvoice(start, {}, (held) => ({ owners, owner, successor, id, lease } = held));

  const withWrite = (sql: string, by = owner, runner?: QueryRunner): UpdateQueryBuilder<Invoice> =>
    by.dataSource
      .createQueryBuilder(runner)
      .addCommonTableExpression(sql, 'written')
      .update(Invoice)
      .set({ paid: 1 });
  const addLabel = () => `INSERT INTO label VALUES ('label ${id}') RETURNING name`;

  it('does not commit the write of that expression for a stale owner, even if it matches no row', async () => {
    const current = await owners.takeOver(lease, successor);
    const work = ({ queryRunner }: EntityManager) =>
      withWrite(addLabel(), owner, queryRunner).where({ id, status: 'NO SUCH' }).execute();
    await expectRejected({ code: 'FENCED_OUT' }, () => lease.run(() => owner.dataSource.transaction(work)));
    await current.release();
  });

  it('is rejected if that expression writes a fenced table too', async () => {
    const update = withWrite('DELETE FROM invoice_line RETURNING id').where({ id });
    const message = expect.stringContaining('cannot check a write inside a common table expression');
    await expectRejected({ code: 'UNFENCED_WRITE', message }, () => lease.run(() => update.execute()));
  });

  it("keeps its transaction usable under 'warn', where its criteria cannot be probed", async () => {
    const lenient = await owners.add({ unfencedWrites: 'warn' });
    await lease.release();
    await lenient.locks.withLock(`invoice:${id}`, () =>
      lenient.dataSource.transaction(({ queryRunner }) =>
        withWrite(addLabel(), lenient, queryRunner).where('EXISTS (SELECT FROM written)').execute(),
      ),
    );
    expect(await stored()).toMatchObject({ paid: 1 });
    expect(violationsOf(lenient)).toEqual([]);
  });
});

describeOnDatabases(['postgres'], "An upsert of rows with generated ids, under 'warn'", (start) => {
  const withProducts = (test: (by: Owner) => Promise<void>) =>
    withOwners(
      start,
      async (own) => {
        const by = await own.add();
        await by.repository(Product).insert([{ sku: 'a' }, { sku: 'b' }]);
        await test(by);
        expect(violationsOf(by)).toMatchObject([{ kind: 'no-lock', path: 'upsert()' }]);
      },
      [Product],
    );

  it('passes without a lock, and is reported', () =>
    withProducts(async (by) => {
      await by.repository(Product).upsert({ sku: 'a', stock: 1 }, ['sku']);
      expect(await by.repository(Product).findBy({ stock: 1 })).toMatchObject([{ sku: 'a' }]);
    }));

  it('passes with the lock of only one row, and is reported', () =>
    withProducts(async (by) => {
      const rows = ['a', 'b'].map((sku, i) => ({ id: i + 1, sku, stock: 1 }));
      const upsert = builder(by).insert().into(Product).values(rows).orUpdate(['stock'], ['sku']);
      await by.locks.withLock('product:1', () => upsert.execute());
      expect(await by.repository(Product).countBy({ stock: 1 })).toBe(2);
    }));
});
