import { Column, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { FencedBy, LockTokenColumn, readAndFence } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { Owners, type Owner } from '../../support/owners.js';

@Entity()
@FencedBy('item:<id>')
class Item {
  @PrimaryColumn({ type: 'int' })
  id!: number;

  @Column({ type: 'int' })
  stock!: number;

  @LockTokenColumn()
  lockToken!: number;
}

const WRITES: Record<string, (manager: EntityManager, id: number) => Promise<unknown>> = {
  save: (manager, id) => manager.save(Item, { id, stock: 1 }),
  update: (manager, id) => manager.update(Item, { id }, { stock: 1 }),
  upsert: (manager, id) => manager.upsert(Item, { id, stock: 1 }, ['id']),
  delete: (manager, id) => manager.delete(Item, { id }),
  remove: (manager, id) => manager.remove(manager.create(Item, { id })),
  readAndFence: (manager, id) => readAndFence(Item, id, { manager }),
};

describeOnEachDialect('A transaction under many keys', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;
  let successor: Owner;
  let lease: Lease;
  let ids: number[] = [];
  let first: number;
  let fenceReads = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Item]);
    [owner, successor] = [await owners.add(), await owners.add()];
    owner.dataSource.subscribers.push({
      beforeQuery: ({ query }) => void (fenceReads += query.split('lock_fence').length - 1),
    });
  });
  beforeEach(async () => {
    first = (ids.at(-1) ?? 100) + 1;
    ids = Array.from({ length: 10 }, (_, i) => first + i);
    await owner.repository(Item).insert(ids.map((id) => ({ id, stock: 0 })));
    lease = await owner.locks.acquire(
      ids.map((id) => `item:${id}`),
      { ttlMs: 120_000 },
    );
    fenceReads = 0;
  });
  afterEach(() => lease[Symbol.asyncDispose]());
  afterAll(() => owners.stop());

  const inTransaction = (work: (manager: EntityManager) => Promise<unknown>): Promise<unknown> =>
    lease.run(() => owner.dataSource.transaction(work));
  const loseAnotherKey = async (): Promise<unknown> =>
    (await owners.takeOver(lease.each[5] as Lease, successor)).release();

  it.each(Object.entries(WRITES))('reads each fence twice for one %s() per row', async (_, write) => {
    await inTransaction(async (manager) => {
      for (const id of ids) await write(manager, id);
    });
    expect(fenceReads).toBe(2 * ids.length);
  });

  it('checks all keys again after a statement that matched no row', async () => {
    await loseAnotherKey();
    const writing = inTransaction(async (manager) => {
      await manager.update(Item, { id: first, stock: 99 }, { stock: 1 });
      await manager.update(Item, { id: first }, { stock: 1 });
    });
    await expect(writing).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });

  // Only PostgreSQL releases the share locks, so that a successor can begin.
  if (dialect === 'postgres')
    it('checks all keys again after a rollback to a savepoint', async () => {
      const writing = inTransaction(async (manager) => {
        await manager.query('SAVEPOINT attempt');
        await manager.update(Item, { id: first }, { stock: 1 });
        await manager.query('ROLLBACK TO SAVEPOINT attempt');
        await loseAnotherKey();
        await manager.update(Item, { id: first }, { stock: 1 });
      });
      await expect(writing).rejects.toMatchObject({ code: 'FENCED_OUT' });
    });

  if (dialect === 'postgres')
    it('frees the row of a hanging save() when the last of 40 keys is lost', async () => {
      const others = Array.from({ length: 39 }, (_, i) => `item:${-1 - i}`);
      const id = 99;
      await owner.repository(Item).insert({ id, stock: 0 });
      const many = await owner.locks.acquire([...others, `item:${id}`], { ttlMs: 120_000 });
      const [isWritten, mayGoOn] = [deferred(), deferred()];
      owner.dataSource.subscribers.push({ afterUpdate: () => (isWritten.resolve(), mayGoOn.promise) });
      const saving = many.run(() => owner.repository(Item).save({ id, stock: 1 }, { transaction: true }));
      await isWritten.promise;
      many.each.find(({ key }) => key === `item:${id}`)?.lose('max-hold');

      const stored = await successor.dataSource.query('SELECT stock FROM item WHERE id = $1 FOR UPDATE', [
        id,
      ]);
      mayGoOn.resolve();
      owner.dataSource.subscribers.pop();
      await expect(saving).rejects.toMatchObject({ code: 'LEASE_LOST' });
      await many[Symbol.asyncDispose]();
      expect(stored).toEqual([{ stock: 0 }]);
    });

  it('does not commit when a key without a write is lost between two rows', async () => {
    const writing = inTransaction(async (manager) => {
      await manager.update(Item, { id: first }, { stock: 1 });
      lease.each[5]?.lose('expired');
      await manager.update(Item, { id: first + 1 }, { stock: 1 });
    });
    await expect(writing).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await owner.repository(Item).findOneBy({ id: first })).toMatchObject({ stock: 0 });
  });
});
