/* The guard rolls back a transaction that is still open at `release()`. A call that has asked to commit must then reject. */
import type { EntityManager, QueryRunner } from 'typeorm';

import { RolledBackAtCommitError } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Label } from '../../support/invoices.js';
import { type Owner, Owners } from '../../support/owners.js';

describeOnDatabases(['postgres'], 'A TypeORM transaction that the guard rolls back', (start) => {
  let owners: Owners;
  let owner: Owner;
  let runner: QueryRunner;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add();
  });
  beforeEach(() => void (runner = owner.dataSource.createQueryRunner()));
  afterEach(() => runner.release());
  afterAll(() => owners.stop());

  const insert = (manager: EntityManager) => manager.insert(Label, { name: 'paid' });
  const rows = () => owner.repository(Label).count();

  it('rejects transaction() if its work returns with an open savepoint', async () => {
    const call = owner.dataSource.transaction(async (manager) => {
      await insert(manager);
      await manager.queryRunner?.startTransaction();
    });
    await expect(call).rejects.toThrow(RolledBackAtCommitError);
    expect(await rows()).toBe(0);
  });

  it('rejects commitTransaction() after a failed rollback to a savepoint, and resolves the cleanup', async () => {
    const failure = new Error('the subscriber has failed');
    owner.dataSource.subscribers.push({
      beforeTransactionRollback: jest.fn().mockRejectedValueOnce(failure),
    });
    await runner.startTransaction();
    await insert(runner.manager);
    await expect(runner.manager.transaction(() => Promise.reject(new Error('no bonus')))).rejects.toThrow(
      'no bonus',
    );

    await expect(runner.commitTransaction()).rejects.toBe(failure);
    await expect(runner.rollbackTransaction()).resolves.toBeUndefined();
    await expect(runner.release()).resolves.toBeUndefined();
    expect(await rows()).toBe(0);
  });

  it('resolves release() if nobody has asked to commit', async () => {
    await runner.startTransaction();
    await insert(runner.manager);
    await expect(runner.release()).resolves.toBeUndefined();
    expect(await rows()).toBe(0);
  });
});
