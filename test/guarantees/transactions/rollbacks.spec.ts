// What a rollback ends besides its writes: the transaction of other branches, and the mark of its session.
import type { EntityManager, QueryRunner } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Label } from '../../support/invoices.js';
import { type Owner, Owners } from '../../support/owners.js';

describeOnDatabases(['postgres'], 'A transaction under a lock', (start) => {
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

  it('rejects a write that is sent while its ROLLBACK is in flight', async () => {
    const [, write] = await owner.locks.withLock('invoice:1', async () => {
      await runner.query('BEGIN');
      await runner.query('SELECT 1');
      return Promise.allSettled([
        runner.query('ROLLBACK'),
        runner.query("INSERT INTO label VALUES ('late')"),
      ]);
    });

    expect(write).toMatchObject({ reason: { code: 'OUTSIDE_TRANSACTION' } });
    expect(await owner.repository(Label).count()).toBe(0);
  });

  it('marks its session again after a rollback to a savepoint, so that the next owner can find it', async () => {
    const names: unknown[] = [];
    const noteName = async (manager: EntityManager) =>
      void names.push(await manager.query("SELECT current_setting('application_name')"));
    await runner.startTransaction();
    await noteName(runner.manager);
    await runner.query('SAVEPOINT a');
    await owner.locks.withLock('invoice:2', async () => {
      await noteName(runner.manager);
      await runner.query('ROLLBACK TO a');
      await noteName(runner.manager);
    });
    await runner.rollbackTransaction();

    const [unmarked, marked, afterRollback] = names;
    expect(marked).not.toEqual(unmarked);
    expect(afterRollback).toEqual(marked);
  });
});
