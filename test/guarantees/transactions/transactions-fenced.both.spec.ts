import { AsyncResource } from 'node:async_hooks';

import type { EntityManager } from 'typeorm';

import { memoryStore, type Lease, type LockStore } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { fencedTransaction, guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { elsewhere, Owners, seed, withOwners, type Owner } from '../../support/owners.js';
import { useTwoOwners } from '../../support/two-owners.js';
import { untilSessionsWait } from '../../support/waiting-sessions.js';

describeOnEachDatabase('fencedTransaction()', (start, dialect) => {
  let owners: Owners, first: Owner, second: Owner, id: string;
  useTwoOwners(start, (fixture) => ({ owners, first, second, id } = fixture));

  const read = (): Promise<Invoice> => second.repository(Invoice).findOneByOrFail({ id });
  const settle = (manager: EntityManager): Promise<unknown> =>
    manager.update(Invoice, { id }, { status: 'SETTLED' });
  const fencedOut = { code: 'FENCED_OUT' };

  it('gives the manager to the work, commits and resolves with its result', async () => {
    const result = await first.locks.withLock(`invoice:${id}`, () =>
      fencedTransaction(async (manager) => {
        await settle(manager);
        return 'done';
      }),
    );
    expect(result).toBe('done');
    expect((await read()).status).toBe('SETTLED');
  });

  it('rolls back when the work fails', async () => {
    const work = first.locks.withLock(`invoice:${id}`, () =>
      fencedTransaction(async (manager) => {
        await settle(manager);
        throw new Error('the gateway said no');
      }),
    );
    await expect(work).rejects.toThrow('the gateway said no');
    expect((await read()).status).toBe('READY');
  });

  it('does not enter the work of a stale owner, even when it would write no fenced row', async () => {
    const stale = await owners.hold(first, `invoice:${id}`);
    const current = await owners.takeOver(stale, second);
    let entered = false;
    const work = stale.run(() => fencedTransaction(async () => void (entered = true)));
    await expect(work).rejects.toMatchObject(fencedOut);
    expect(entered).toBe(false);
    await current.release();
  });

  it('keeps the successor out until it has ended', async () => {
    const lease = await owners.hold(first, `invoice:${id}`);
    await owners.store.release({ key: lease.qualifiedKey, ownerId: lease.ownerId, keepForMs: 0 }, 1_000);
    const order: string[] = [];
    const take = async (): Promise<Lease> => {
      const next = await second.locks.acquire(`invoice:${id}`, { ttlMs: 60_000 });
      order.push('successor');
      return next;
    };
    let successor: Promise<Lease> | undefined;
    await lease.run(() =>
      fencedTransaction(async (manager) => {
        await settle(manager);
        successor = elsewhere(take);
        await elsewhere(() => untilSessionsWait(dialect, second.dataSource, 1));
        order.push('committing');
      }),
    );
    await (await successor)?.release();
    expect(order).toEqual(['committing', 'successor']);
  });

  it('makes a successor time out and release the lock when it takes too long', async () => {
    const lease = await owners.hold(first, `invoice:${id}`);
    await owners.store.release({ key: lease.qualifiedKey, ownerId: lease.ownerId, keepForMs: 0 }, 1_000);
    await lease.run(() =>
      fencedTransaction(async (manager) => {
        await settle(manager);
        await expect(
          elsewhere(() => second.locks.acquire(`invoice:${id}`, { ttlMs: 600 })),
        ).rejects.toMatchObject({
          code: 'STORE_UNAVAILABLE',
          outcome: 'not-started',
        });
      }),
    );
    expect(second.locks.busy).toBe(false);
  });

  it('does not commit once the lock is lost', async () => {
    const lease = await owners.hold(first, `invoice:${id}`);
    const work = lease.run(() =>
      fencedTransaction(async (manager) => {
        await settle(manager);
        lease.lose('expired');
      }),
    );
    await expect(work).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect((await read()).status).toBe('READY');
  });

  it('becomes a part of the transaction whose manager it is given', async () => {
    const work = first.locks.withLock(`invoice:${id}`, () =>
      first.dataSource.transaction(async (manager) => {
        const joining = async (inner: EntityManager): Promise<void> => {
          expect(inner.queryRunner).toBe(manager.queryRunner);
          await settle(inner);
        };
        await fencedTransaction(joining, { manager });
        throw new Error('later');
      }),
    );
    await expect(work).rejects.toThrow('later');
    expect((await read()).status).toBe('READY');
  });

  if (dialect !== 'sqlite') {
    // SQLite has one connection, and so one transaction at a time.
    it('begins one of its own when it is given none, also inside another one', async () => {
      const work = first.dataSource.transaction(async (manager) => {
        await manager.insert(Label, { name: `outer ${id}` });
        await first.locks.withLock(`invoice:${id}`, () => fencedTransaction(settle));
        throw new Error('later');
      });
      await expect(work).rejects.toThrow('later');
      expect(await second.repository(Label).countBy({ name: `outer ${id}` })).toBe(0);
      expect((await read()).status).toBe('SETTLED');
    });

    it('does not become a part of a transaction whose snapshot is older than its lock', async () => {
      let entered = false;
      await first.dataSource.transaction('SERIALIZABLE', async (manager) => {
        await manager.count(Label);
        await first.locks.withLock(`invoice:${id}`, async () => {
          const joining = fencedTransaction(async () => void (entered = true), { manager });
          await expect(joining).rejects.toMatchObject({
            code: 'LOCK_INSIDE_TRANSACTION',
            message: expect.stringContaining('withLock() around transaction()') as string,
          });
        });
      });
      expect(entered).toBe(false);
    });
  }

  it('fences the transaction that it becomes a part of, also one that began where its chain knew of no lock', async () => {
    const lease = await owners.hold(first, `invoice:${id}`);
    const outer = first.dataSource.transaction(async (manager) => {
      await manager.insert(Label, { name: `outer ${id}` });
      await lease.run(() => fencedTransaction(settle, { manager }));
      lease.lose('taken-over');
    });
    await expect(outer).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await second.repository(Label).countBy({ name: `outer ${id}` })).toBe(0);
    expect((await read()).status).toBe('READY');
  });

  it('makes the transaction of a stale owner roll back, also when the rejection is swallowed', async () => {
    const stale = await owners.hold(first, `invoice:${id}`);
    const current = await owners.takeOver(stale, second);
    const outer = stale.run(() =>
      first.dataSource.transaction(async (manager) => {
        await manager.insert(Label, { name: `outer ${id}` });
        await expect(fencedTransaction(settle, { manager })).rejects.toMatchObject(fencedOut);
      }),
    );
    await expect(outer).rejects.toMatchObject(fencedOut);
    expect(await second.repository(Label).countBy({ name: `outer ${id}` })).toBe(0);
    await current.release();
  });

  it('rejects an isolation level that the open transaction does not have, and the work does not run', async () => {
    let entered = 0;
    const work = async (): Promise<unknown> => (entered += 1);
    await first.locks.withLock(`invoice:${id}`, () =>
      first.dataSource.transaction('SERIALIZABLE', async (manager) => {
        await fencedTransaction(work, { manager, isolation: 'SERIALIZABLE' });
        const other = fencedTransaction(work, { manager, isolation: 'READ UNCOMMITTED' });
        await expect(other).rejects.toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
      }),
    );
    expect(entered).toBe(1);
  });

  it('is fenced by all held locks, or by the leases that it is given', async () => {
    const label = (manager: EntityManager): Promise<unknown> => manager.insert(Label, { name: `${id}` });
    const [outer, inner] = [`invoice:${id}`, `invoice:${id}-b`];
    const stale = await owners.hold(first, outer);
    const current = await owners.takeOver(stale, second);
    await stale.run(() =>
      first.locks.withLock(inner, async (lease) => {
        await expect(fencedTransaction(label, { leases: [stale, lease] })).rejects.toMatchObject(fencedOut);
        await expect(fencedTransaction(label)).rejects.toMatchObject(fencedOut);
        expect(await elsewhere(() => second.repository(Label).countBy({ name: id }))).toBe(0);
        await fencedTransaction(label, { leases: [lease] });
      }),
    );
    expect(await second.repository(Label).countBy({ name: id })).toBe(1);
    await current.release();
  });

  it('commits inside an outer lock that is still held', async () => {
    const label = (manager: EntityManager) => manager.insert(Label, { name: `nested-${id}` });
    await first.locks.withLock(`invoice:outer-${id}`, () =>
      first.locks.withLock(`invoice:${id}`, () => fencedTransaction(label)),
    );
    expect(await first.repository(Label).countBy({ name: `nested-${id}` })).toBe(1);
  });

  it('is not fenced by an outer lock whose call has ended', async () => {
    const later = await first.locks.withLock(`invoice:${id}-b`, () =>
      AsyncResource.bind(() => first.locks.withLock(`invoice:${id}`, () => fencedTransaction(settle))),
    );
    await second.locks.withLock(`invoice:${id}-b`, () => undefined);
    await later();
    expect((await read()).status).toBe('SETTLED');
  });

  it('says what is missing: a lock, guards, or a choice between databases', async () => {
    const nothing = async (): Promise<void> => undefined;
    await expect(fencedTransaction(nothing)).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
    const wrong = { code: 'LOCK_CONFIG_INVALID' };
    await first.locks.withLock(`invoice:${id}`, (lease) =>
      first.locks.withLock('nightly-report', async () => {
        await expect(fencedTransaction(nothing)).rejects.toMatchObject({
          ...wrong,
          message: expect.stringMatching(
            /"nightly-report" protects no rows.*\{ leases: \[lease\] \}/,
          ) as string,
        });
        await fencedTransaction(nothing, { leases: [lease] });
      }),
    );
    const plain = await owners.add({ plain: true });
    await first.locks.withLock(`invoice:${id}`, async () => {
      await expect(fencedTransaction(nothing, { dataSource: plain.dataSource })).rejects.toMatchObject(wrong);
      await fencedTransaction(nothing, { dataSource: first.dataSource });
    });
    const twin = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    guardDataSource(twin, first.locks);
    await first.locks.withLock(`invoice:${id}`, async () => {
      await expect(fencedTransaction(nothing)).rejects.toThrow(/Write \{ dataSource \}/);
      await fencedTransaction(nothing, { dataSource: twin });
      await twin.transaction((manager) => fencedTransaction(nothing, { manager }));
    });
    await twin.destroy();
  });
});

describeOnEachDatabase('fencedTransaction() while renewals get no response', (start) => {
  it('commits in the last third of the lease, because the fence decides', async () => {
    const honest = memoryStore();
    const unresponsive: LockStore = {
      kind: honest.kind,
      minTtlMs: honest.minTtlMs,
      keepsReleasedKeys: true,
      tryAcquire: (claim, timeoutMs) => honest.tryAcquire(claim, timeoutMs),
      renew: () => Promise.reject(new Error('no response')),
      release: (request, timeoutMs) => honest.release(request, timeoutMs),
      close: () => honest.close(),
    };
    const work = async (owners: Owners): Promise<void> => {
      const clock = new ManualClock();
      const owner = await owners.add({ clock });
      await seed(owner, '1');
      const lease = await owner.locks.acquire('invoice:1', { ttlMs: 60_000 });
      const committing = lease.run(() =>
        fencedTransaction(async (manager) => {
          await manager.update(Invoice, { id: '1' }, { status: 'SETTLED' });
          await clock.advance(41_000);
          expect(lease.state.kind).toBe('uncertain');
        }),
      );
      await committing;
      await lease.release();
      expect(await owner.repository(Invoice).findOneByOrFail({ id: '1' })).toMatchObject({
        status: 'SETTLED',
      });
    };
    await withOwners(start, work, undefined, unresponsive);
  });
});
