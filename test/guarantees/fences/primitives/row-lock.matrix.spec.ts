import type { DataSource } from 'typeorm';

import { withRowLock } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase, type TestDatabase } from '../../../support/databases.js';
import { orderHelpers, useDataSources } from './data-sources.js';
import { everywhere, Order } from './model.js';

const ROUNDS = 20;

describeOnEachDatabase('withRowLock()', (start, dialect) => {
  let database: TestDatabase, sources: DataSource[], source: DataSource, other: DataSource;
  useDataSources(start, (fixture) => ({ database, sources, source, other } = fixture));
  const { orders, newOrder, amountOf } = orderHelpers(() => source);

  if (dialect === 'sqlite') {
    it('says on SQLite what to use instead', async () => {
      await expect(withRowLock(orders(), 1, () => undefined)).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining('transition()'),
      });
    });
    return;
  }

  /** Keeps the row until the returned function is called. */
  const keep = async (id: number): Promise<() => Promise<void>> => {
    const runner = other.createQueryRunner();
    await runner.startTransaction();
    await runner.query(`SELECT id FROM ${other.driver.escape('order')} WHERE id = ${id} FOR UPDATE`);
    return async () => {
      await runner.rollbackTransaction();
      await runner.release();
    };
  };

  it('loses none of many concurrent read-modify-writes', async () => {
    const id = await newOrder();
    for (let round = 0; round < ROUNDS / 4; round += 1) {
      await everywhere(sources, 2, (each) =>
        withRowLock(orders(each), id, async (order, manager) => {
          await manager.save(Order, Object.assign(order, { amount: order.amount + 1 }));
        }),
      );
    }
    expect(await amountOf(id)).toBe((ROUNDS / 4) * sources.length * 2);
  });

  it('is needed: without it, the same two steps lose one (positive control)', async () => {
    const id = await newOrder();
    const [one, two] = [await orders().findOneByOrFail({ id }), await orders(other).findOneByOrFail({ id })];
    await orders().save(Object.assign(one, { amount: one.amount + 1 }));
    await orders(other).save(Object.assign(two, { amount: two.amount + 1 }));
    expect(await amountOf(id)).toBe(1);
  });

  it('waits no longer than it may, in the server, and does not run the work', async () => {
    const id = await newOrder();
    const free = await keep(id);
    let entered = false;
    const enter = () => void (entered = true);
    const busy = {
      code: 'LOCK_TIMEOUT',
      outcome: 'not-started',
      message: expect.stringContaining('another transaction'),
    };
    await expect(withRowLock(orders(), id, enter, { timeoutMs: 0 })).rejects.toMatchObject(busy);
    await expect(withRowLock(orders(), id, enter, { timeoutMs: 100 })).rejects.toMatchObject(busy);
    expect(await withRowLock(orders(), id, enter, { timeoutMs: 0, onBusy: 'skip' })).toBeUndefined();
    expect(entered).toBe(false);
    const waiting = withRowLock(orders(), id, () => 'in', { timeoutMs: 20_000 });
    await free();
    expect(await waiting).toBe('in');
  });

  it('uses a savepoint inside a transaction, which survives a busy row and gets its own limits back', async () => {
    const id = await newOrder();
    const mine = await newOrder();
    const free = await keep(id);
    const show =
      dialect === 'postgres' ? 'SHOW lock_timeout' : 'SELECT @@innodb_lock_wait_timeout AS lock_timeout';
    await source.transaction(async (manager) => {
      const before: unknown = await manager.query(show);
      const inside = manager.getRepository(Order);
      await inside.update({ id: mine }, { amount: 1 });
      await expect(withRowLock(inside, id, () => 1, { timeoutMs: 10 })).rejects.toMatchObject({
        code: 'LOCK_TIMEOUT',
      });
      await withRowLock(inside, mine, async () => expect(await manager.query(show)).toEqual(before));
      expect(await manager.query(show)).toEqual(before);
    });
    expect(await amountOf(mine)).toBe(1);
    await free();
  });

  it('rolls back with the work, whose error it passes on', async () => {
    const id = await newOrder();
    const failing = withRowLock(orders(), id, async (_order, manager) => {
      await manager.update(Order, { id }, { amount: 1 });
      throw new Error('half way');
    });
    await expect(failing).rejects.toThrow('half way');
    expect(await amountOf(id)).toBe(0);
  });

  it('says that a row is not there', async () => {
    await expect(withRowLock(orders(), 987_654, () => 1)).rejects.toMatchObject({
      name: 'EntityNotFoundError',
    });
  });

  it('names the pool when no connection is free', async () => {
    const small = await database.connect({ entities: [Order], poolSize: 1 });
    const id = await newOrder();
    const call = () => withRowLock(orders(small), id, () => 'in', { timeoutMs: 50 });
    await small.transaction(async () => {
      await expect(call()).rejects.toMatchObject({
        code: 'LOCK_TIMEOUT',
        message: expect.stringMatching(/pool/),
      });
    });
    expect(await call()).toBe('in');
    await small.destroy();
  });
});
