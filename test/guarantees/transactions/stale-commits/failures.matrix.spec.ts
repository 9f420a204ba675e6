// The check of a fence that no guard has pinned, in a transaction that fails or does not see that fence.
import type { Pool } from 'pg';
import type { EntityManager } from 'typeorm';
import type { PostgresDriver } from 'typeorm/driver/postgres/PostgresDriver.js';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { elsewhere, type Owner, Owners } from '../../../support/owners.js';
import { ENTITIES, Invoice, Payment } from './model.js';

function useInvoice(start: () => Promise<TestDatabase>) {
  const fixture = {
    owners: undefined as unknown as Owners,
    owner: undefined as unknown as Owner,
    plain: undefined as unknown as EntityManager,
    id: 0,
    key: '',
    note: (manager: EntityManager) => manager.insert(Payment, { reference: fixture.id, payer: 'anyone' }),
    notes: () => fixture.plain.countBy(Payment, { reference: fixture.id }),
    updateNothing: (manager: EntityManager) =>
      manager.update(Invoice, { id: fixture.id, status: 'OPEN' }, { status: 'PAID' }),
    deleteNothing: (manager: EntityManager) => manager.delete(Invoice, { id: fixture.id, status: 'VOID' }),
  };
  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    fixture.owners = await Owners.on(await start(), ENTITIES);
    fixture.owner = await fixture.owners.add();
    fixture.plain = (await fixture.owners.add({ plain: true })).dataSource.manager;
  });
  beforeEach(async () => {
    fixture.key = `invoice:${++fixture.id}`;
    await fixture.plain.insert(Invoice, { id: fixture.id, status: 'PAID' });
  });
  afterAll(() => fixture.owners.stop());
  return fixture;
}

const reportsOf = ({ events }: Owner) => events.filter(({ type }) => type === 'guard-violation');

describeOnDatabases(['postgres'], 'The fence of an unchanged row', (start) => {
  const fixture = useInvoice(start);
  const { note, notes, updateNothing, deleteNothing } = fixture;

  const locked = <T>(work: (manager: EntityManager) => Promise<T>, { locks, dataSource } = fixture.owner) =>
    locks.withLock(fixture.key, () => dataSource.transaction(work));
  const fail = (manager: EntityManager) => manager.query('SELECT 1 / 0').catch(() => undefined);

  it('does not change the result of a delete() if another statement fails the transaction meanwhile', async () => {
    const by = await fixture.owners.add();
    by.dataSource.subscribers.push({
      afterQuery: ({ query, manager }) => void (query.startsWith('DELETE') && fail(manager)),
    });
    let result: unknown;
    const call = locked(async (manager) => (result = await deleteNothing(manager)), by);

    await expect(call).rejects.toMatchObject({ name: 'RolledBackAtCommitError' });
    expect(result).toMatchObject({ affected: 0 });
  });

  it('does not hide that a caught error has rolled the transaction back', async () => {
    const call = locked(async (manager) => {
      await updateNothing(manager);
      await note(manager);
      await fail(manager);
    });

    await expect(call).rejects.toMatchObject({ name: 'RolledBackAtCommitError' });
    expect(await notes()).toBe(0);
  });

  it('adds no advice about privileges to the rejection of a stale owner', async () => {
    const { owners, owner, key } = fixture;
    const lease = await owners.hold(owner, key);
    await owners.takeOver(lease, await owners.add());

    await expect(lease.run(() => deleteNothing(owner.dataSource.manager))).rejects.toMatchObject({
      code: 'FENCED_OUT',
      message: expect.not.stringContaining('checked in lock_fence'),
    });
  });

  describe('in a transaction whose snapshot is observer than the lock', () => {
    const afterSnapshot = (by: Owner, work: (manager: EntityManager) => Promise<unknown>) =>
      by.dataSource.transaction('REPEATABLE READ', async (transaction) => {
        await note(transaction);
        await by.locks.withLock(fixture.key, { transaction }, () => work(transaction));
      });

    it('blames that snapshot for an unchanged save(), and no newer owner', async () => {
      const save = (manager: EntityManager) => manager.save(Invoice, { id: fixture.id, status: 'PAID' });

      await expect(afterSnapshot(fixture.owner, save)).rejects.toMatchObject({
        code: 'LOCK_INSIDE_TRANSACTION',
      });
    });

    it('lets a cascade to that row commit', async () => {
      const { id } = fixture;
      const payment = await fixture.plain.save(Payment, {
        reference: id,
        payer: 'anyone',
        invoice: { id, status: 'PAID' },
      });
      await afterSnapshot(fixture.owner, (manager) => manager.save(Payment, payment));

      expect(await notes()).toBe(2);
    });
  });

  describe('in observing mode', () => {
    it('is not reported as a stale commit if its COMMIT has failed', async () => {
      const { owners, owner, key, plain } = fixture;
      const observer = await owners.add({ mode: 'observe' });
      await plain.query('CREATE TABLE once (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)');
      const lease = await owners.hold(observer, key);
      const call = lease.run(() =>
        observer.dataSource.transaction(async (manager) => {
          await owners.takeOver(lease, owner);
          await updateNothing(manager);
          await manager.query('INSERT INTO once VALUES (1), (1)');
        }),
      );

      await expect(call).rejects.toMatchObject({ code: '23505' });
      expect(reportsOf(observer)).toMatchObject([{ problem: 'came after its lock had ended' }]);
    });

    it('is not reported as stale if it has no row, which proves no newer owner', async () => {
      const observer = await fixture.owners.add({ mode: 'observe' });
      await locked(async (manager) => {
        await elsewhere(() => fixture.plain.query('DELETE FROM lock_fence'));
        await updateNothing(manager);
        await note(manager);
      }, observer);

      expect([await notes(), reportsOf(observer)]).toEqual([1, []]);
    });
  });

  it('returns the connection on which it is read after a delete() outside a transaction', async () => {
    const { locks, dataSource } = await fixture.owners.add();
    await locks.withLock(fixture.key, () => deleteNothing(dataSource.manager));
    const { totalCount, idleCount } = (dataSource.driver as PostgresDriver).master as Pool;

    expect(idleCount).toBe(totalCount);
  });
});

describeOnDatabases(['sqlite'], 'The fence of an unchanged row', (start) => {
  const fixture = useInvoice(start);

  it.each([
    ['a lower token', 'UPDATE lock_fence SET token = token - 1'],
    ['no row', 'DELETE FROM lock_fence'],
  ])('does not reject its owner if a rollback has left it with %s', async (_, undoRaise) => {
    const { owner, key, plain, deleteNothing } = fixture;
    const result = await owner.locks.withLock(key, async () => {
      await elsewhere(() => plain.query(undoRaise));
      return deleteNothing(owner.dataSource.manager);
    });

    expect(result).toMatchObject({ affected: 0 });
  });
});
