import type { EntityManager } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { fencedTransaction, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { contents, Owners, type Owner } from '../../support/owners.js';
import { useTwoOwners } from '../../support/two-owners.js';
import { deferred } from '../../support/deferred.js';

describeOnEachDatabase('A transaction of a guarded DataSource', (start, dialect) => {
  let owners: Owners, first: Owner, second: Owner, id: string;
  useTwoOwners(start, (fixture) => ({ owners, first, second, id } = fixture));

  const read = (): Promise<Invoice> => second.repository(Invoice).findOneByOrFail({ id });
  const settle = (manager: EntityManager): Promise<unknown> =>
    manager.update(Invoice, { id }, { status: 'SETTLED' });
  const fencedOut = { code: 'FENCED_OUT' };

  describe('in which a write was rejected', () => {
    /** Runs `work` as an owner whose successor has the lock already. */
    async function asStale(work: () => Promise<unknown>): Promise<unknown> {
      const stale = await owners.hold(first, `invoice:${id}`);
      const current = await owners.takeOver(stale, second);
      await unfenced('by the successor', () => second.repository(Invoice).update({ id }, { paid: 7 }));
      try {
        return await stale.run(work);
      } finally {
        await current.release();
      }
    }

    it('is void: later statements and the commit are rejected, also when user code swallows the error', async () => {
      const before = await contents(second).then((all) => all['label']);
      const outcome = asStale(() =>
        first.dataSource.transaction(async (manager) => {
          await manager.insert(Label, { name: `in ${id}` });
          await expect(settle(manager)).rejects.toMatchObject(fencedOut);
          await expect(manager.insert(Label, { name: `after ${id}` })).rejects.toMatchObject(fencedOut);
          await expect(manager.query('SELECT 1')).rejects.toMatchObject(fencedOut);
        }),
      );
      await expect(outcome).rejects.toMatchObject({ ...fencedOut, cause: fencedOut });
      expect((await contents(second))['label']).toEqual(before);
      expect(await read()).toMatchObject({ status: 'READY', paid: 7 });
    });

    it('is void as a whole when it was a nested part that was rejected', async () => {
      const outcome = asStale(() =>
        first.dataSource.transaction(async (outer) => {
          await outer.insert(Label, { name: `outer ${id}` });
          await outer.transaction((inner) => settle(inner)).catch(() => undefined);
          await outer.insert(Label, { name: `later ${id}` }).catch(() => undefined);
        }),
      );
      await expect(outcome).rejects.toMatchObject(fencedOut);
      expect(await second.repository(Label).countBy({ name: `outer ${id}` })).toBe(0);
    });

    it('is void when it was begun by hand, and usable again after the rollback', async () => {
      const runner = first.dataSource.createQueryRunner();
      await asStale(async () => {
        await runner.startTransaction();
        await expect(runner.manager.save(Invoice, { id, status: 'SETTLED' })).rejects.toMatchObject(
          fencedOut,
        );
        await expect(runner.commitTransaction()).rejects.toMatchObject(fencedOut);
        await runner.rollbackTransaction();
      });
      await runner.startTransaction();
      await runner.manager.insert(Label, { name: `again ${id}` });
      await runner.commitTransaction();
      await runner.release();
      expect(await second.repository(Label).countBy({ name: `again ${id}` })).toBe(1);
      expect((await read()).status).toBe('READY');
    });

    it('is void when it was begun in SQL', async () => {
      const runner = first.dataSource.createQueryRunner();
      await asStale(async () => {
        await runner.query('BEGIN');
        await expect(settle(runner.manager)).rejects.toMatchObject(fencedOut);
        await expect(runner.query('/* all is well */ COMMIT')).rejects.toMatchObject(fencedOut);
        await runner.query('ROLLBACK');
      });
      expect(await runner.query("SELECT '1' AS one")).toEqual([{ one: '1' }]);
      await runner.release();
    });
  });

  it('commits only while the lock is held that it has written a fenced row under', async () => {
    const lease = await owners.hold(first, `invoice:${id}`);
    const commits = lease.run(() =>
      first.dataSource.transaction(async (manager) => {
        await manager.insert(Label, { name: `label ${id}` });
        await settle(manager);
        lease.lose('taken-over');
      }),
    );
    await expect(commits).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await second.repository(Label).countBy({ name: `label ${id}` })).toBe(0);
    expect((await read()).status).toBe('READY');
  });

  for (const [ending, end] of [
    ['released', (lease: Lease) => lease.release()],
    ['lost', (lease: Lease) => lease.lose('expired')],
  ] as const) {
    it(`commits although the lock around it was ${ending}, when it has written no row of the lock`, async () => {
      const lease = await owners.hold(first, `invoice:${id}`);
      const name = `${ending} ${id}`;
      let committed = false;
      const work = lease.run(async () => {
        await first.dataSource.transaction(async (manager) => {
          await manager.insert(Label, { name });
          await end(lease);
        });
        committed = true;
      });
      await work.catch(() => undefined); // run() itself reports a loss
      expect(committed).toBe(true);
      expect(await second.repository(Label).countBy({ name })).toBe(1);
    });
  }

  it('commits rows that no lock protects also for a stale owner: fencedTransaction() is what rejects them', async () => {
    const stale = await owners.hold(first, `invoice:${id}`);
    const current = await owners.takeOver(stale, second);
    const label = (manager: EntityManager): Promise<unknown> =>
      manager.insert(Label, { name: `label ${id}` });
    await expect(stale.run(() => fencedTransaction(label))).rejects.toMatchObject(fencedOut);
    expect(await second.repository(Label).countBy({ name: `label ${id}` })).toBe(0);
    await stale.run(() => first.dataSource.transaction(label));
    expect(await second.repository(Label).countBy({ name: `label ${id}` })).toBe(1);
    await current.release();
  });

  it('does not commit when its call has released the lock meanwhile', async () => {
    const [settled, released] = [deferred(), deferred()];
    let late: Promise<unknown> = Promise.resolve();
    await first.locks.withLock(`invoice:${id}`, async () => {
      late = first.dataSource.transaction(async (manager) => {
        await settle(manager);
        settled.resolve();
        await released.promise;
      });
      late.catch(() => settled.resolve());
      await settled.promise;
    });
    released.resolve();
    await expect(late).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
    expect((await read()).status).toBe('READY');
  });

  describe('in which a lock is taken', () => {
    const lockInside = (work: () => Promise<unknown> = async () => 'entered'): Promise<unknown> =>
      first.locks.withLock(`invoice:${id}`, { ttlMs: 6_000 }, work);
    const tooLate = {
      code: 'LOCK_INSIDE_TRANSACTION',
      message: expect.stringContaining('Lock first, then begin: put @Locked above @Transactional') as string,
    };

    const begin: Readonly<
      Record<string, (work: (manager: EntityManager) => Promise<unknown>) => Promise<unknown>>
    > = {
      dataSource: (work) => first.dataSource.transaction('SERIALIZABLE', work),
      manager: (work) => first.dataSource.manager.transaction('SERIALIZABLE', work),
      'a query runner': async (work) => {
        const runner = first.dataSource.createQueryRunner();
        await runner.startTransaction('SERIALIZABLE');
        await work(runner.manager);
        await runner.commitTransaction();
        await runner.release();
      },
    };
    for (const [beginner, transaction] of Object.entries(begin)) {
      it(`rejects a guarded write under an older snapshot, and commits the rest (begun by ${beginner})`, async () => {
        let entered = false;
        await transaction(async (manager) => {
          await manager.count(Label);
          const writing = lockInside(async () => {
            entered = true;
            await settle(manager);
          });
          await expect(writing).rejects.toMatchObject(tooLate);
          await manager.insert(Label, { name: `${beginner} ${id}` });
        });
        expect(entered).toBe(dialect !== 'sqlite'); // there is one writer, so the fence cannot be raised beside it
        expect((await read()).status).toBe('READY');
        expect(await second.repository(Label).countBy({ name: `${beginner} ${id}` })).toBe(1);
        await lockInside(() => settle(first.dataSource.manager));
        expect((await read()).status).toBe('SETTLED');
      });
    }

    it('does not affect concurrent transactions, or those that begin inside the lock', async () => {
      const [begun, mayEnd] = [deferred(), deferred()];
      const transaction = first.dataSource.transaction(async () => {
        begun.resolve();
        await mayEnd.promise;
      });
      await begun.promise;
      const beside = lockInside(() => first.dataSource.transaction(settle));
      if (dialect === 'sqlite') mayEnd.resolve(); // one writer at a time: to raise the fence waits for its end
      await beside;
      mayEnd.resolve();
      await transaction;
      expect((await read()).status).toBe('SETTLED');
    });

    it('lets a lock in that protects no row of this database, and one that is entered with its lease', async () => {
      const result = await first.locks.withLock(`invoice:${id}`, (lease) =>
        first.dataSource.transaction(async (manager) => [
          await first.locks.withLock(`invoice:${id}`, { lease }, async () => {
            await settle(manager);
            return 'entered';
          }),
          await first.locks.withLock('nightly-report', async () => 'other'),
        ]),
      );
      expect(result).toEqual(['entered', 'other']);
      expect((await read()).status).toBe('SETTLED');
    });
  });

  it('cannot be bypassed by a write of the hold that began it', async () => {
    if (dialect === 'sqlite') return; // one connection: a write cannot bypass the transaction
    const lease = await owners.hold(first, `invoice:${id}`);
    const [line] = await first.repository(InvoiceLine).findBy({ invoice: { id } });
    const writes: (() => Promise<unknown>)[] = [
      () => first.repository(Invoice).update({ id }, { status: 'SETTLED' }),
      () => first.repository(Invoice).save({ id, status: 'SETTLED' }),
      () => first.repository(InvoiceLine).insert({ invoice: { id }, text: 'beside' }),
      () => first.repository(InvoiceLine).remove(line as InvoiceLine),
    ];
    const before = await contents(second);
    for (const write of writes) {
      const beside = lease.run(() => first.dataSource.transaction(write));
      await expect(beside).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
    }
    expect(await contents(second)).toEqual(before);
    await lease.release();
  });
});
