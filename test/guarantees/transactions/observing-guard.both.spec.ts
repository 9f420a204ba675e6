// An observing guard rejects nothing by itself. What the application has asked for by name must still hold.
import type { EntityManager } from 'typeorm';

import { ManualClock } from 'nestjs-distributed-lock/testing';
import { fencedTransaction } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { type Owner, Owners, seed } from '../../support/owners.js';

const TTL_MS = 30_000;

describeOnDatabases(['postgres', 'mariadb'], 'Under an observing guard', (start, dialect) => {
  const clock = new ManualClock();
  let owners: Owners;
  let owner: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add({ mode: 'observe', clock });
  });
  afterAll(() => owners.stop());

  const insert = (manager: EntityManager, name: string) => manager.insert(Label, { name });
  const count = (name: string) => owner.repository(Label).countBy({ name });

  it('fencedTransaction() does not commit after its lock has expired', async () => {
    const call = owner.locks.withLock('invoice:1', { ttlMs: TTL_MS }, () =>
      fencedTransaction(async (manager) => {
        await insert(manager, 'expired');
        clock.block(2 * TTL_MS);
      }),
    );

    await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await count('expired')).toBe(0);
  });

  it('fencedTransaction() does not commit then as the second half of a transfer either', async () => {
    await seed(owner, 'a', 'b');
    const call = owner.locks.withLock(['invoice:a', 'invoice:b'], { ttlMs: TTL_MS }, async () => {
      await owner.repository(Invoice).update({ id: 'a' }, { paid: 1 });
      await fencedTransaction(async (manager) => {
        await insert(manager, 'transfer');
        clock.block(2 * TTL_MS);
      });
    });

    await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await count('transfer')).toBe(0);
  });

  it('a single write is still sent after its lock has expired', async () => {
    await seed(owner, 'c');
    const call = owner.locks.withLock('invoice:c', { ttlMs: TTL_MS }, async () => {
      const writing = owner.repository(Invoice).update({ id: 'c' }, { paid: 1 });
      clock.block(2 * TTL_MS);
      await writing;
    });

    await call.catch(() => undefined); // withLock() reports the loss by itself
    expect(await owner.repository(Invoice).findOneBy({ id: 'c' })).toMatchObject({ paid: 1 });
  });

  it('a transaction does not seem to commit after a failed rollback to a savepoint', async () => {
    const failures = [new Error('the subscriber has failed')];
    const subscriber = {
      beforeTransactionRollback: () => failures.length > 0 && Promise.reject(failures.pop()!),
    };
    owner.dataSource.subscribers.push(subscriber);
    const runner = owner.dataSource.createQueryRunner();
    await runner.startTransaction();
    await runner.manager.transaction(() => Promise.reject(new Error('no bonus'))).catch(() => undefined);

    await expect(runner.commitTransaction()).rejects.toThrow('the subscriber has failed');
    await runner.rollbackTransaction();
    await runner.release();
  });

  if (dialect === 'mysql')
    it('fencedTransaction() does not go on after a deadlock that its work has caught', async () => {
      const call = owner.locks.withLock('invoice:2', { ttlMs: TTL_MS }, () =>
        fencedTransaction(async (manager) => {
          await manager.query("SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213").catch(() => undefined);
          await insert(manager, 'deadlock');
        }),
      );

      await expect(call).rejects.toMatchObject({ errno: 1213 });
      expect(await count('deadlock')).toBe(0);
    });
});
