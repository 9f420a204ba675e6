// What happens to an open transaction when its owner learns that the lock is lost.
import type { EntityManager } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { describeBehindPgBouncer, describeOnDatabases } from '../../support/databases.js';
import { eventually, until } from '../../support/eventually.js';
import { Invoice, Label } from '../../support/invoices.js';
import { elsewhere, type Owner, type Owners } from '../../support/owners.js';
import { SentStatements } from '../../support/sent-statements.js';
import { useTwoOwners } from '../../support/two-owners.js';

const LONG = { ttlMs: 600_000 };

let owners: Owners;
let first: Owner;
let second: Owner;
let id: string;
const receive: Parameters<typeof useTwoOwners>[1] = (fixture) => ({ owners, first, second, id } = fixture);
const key = () => `invoice:${id}`;
const pay = (manager: EntityManager) => manager.update(Invoice, { id }, { paid: 1 });
const paid = async () => (await second.repository(Invoice).findOneByOrFail({ id })).paid;
const outcomeOf = (call: Promise<unknown>) =>
  call.then(
    () => 'resolved',
    (error) => error.code ?? error.name,
  );

afterEach(() => jest.restoreAllMocks());

/** The successor does not use the database, so it neither raises the fence nor terminates a session. */
async function lose(lease: Lease): Promise<void> {
  await owners.takeOver(lease, await elsewhere(() => owners.add({ plain: true })));
  await expect(lease.extend(LONG.ttlMs)).rejects.toMatchObject({ code: 'LEASE_LOST' });
}

describeOnDatabases(['postgres', 'mariadb'], 'A transaction whose lock is taken over', (start) => {
  useTwoOwners(start, receive);

  const untilRowIsFree = () =>
    elsewhere(() =>
      eventually(() =>
        second.dataSource.query(`SELECT id FROM invoice WHERE id = '${id}' FOR UPDATE NOWAIT`),
      ),
    );

  it('frees its rows while its work still hangs', async () => {
    const call = first.locks.withLock(key(), LONG, (lease) =>
      first.dataSource.transaction(async (manager) => {
        await pay(manager);
        await lose(lease);
        await untilRowIsFree();
      }),
    );

    expect([await outcomeOf(call), await paid()]).toEqual(['LEASE_LOST', 0]);
  });

  it('frees its rows if it has retained the lock of a call that has returned', async () => {
    const call = first.dataSource.transaction('READ COMMITTED', async (manager) => {
      const { lease } = await first.locks.withLock(key(), LONG, async (lease) => {
        await pay(manager);
        return { lease };
      });
      await lose(lease);
      await untilRowIsFree();
    });

    expect([await outcomeOf(call), await paid()]).toEqual(['LEASE_LOST', 0]);
  });

  it('commits in observing mode, and is reported once, although its COMMIT has waited', async () => {
    const observer = await owners.add({ mode: 'observe', idleLimitMs: 600_000 });
    const { dataSource, events } = observer;
    const lease = await owners.hold(observer, key());
    const runner = dataSource.createQueryRunner();
    await lease
      .run(async () => {
        await runner.query('BEGIN');
        await pay(runner.manager);
        await lose(lease);
        await Promise.all([runner.query('SELECT 1'), runner.query('COMMIT')]);
      })
      .catch(() => undefined); // the call reports the loss, also in this mode
    await runner.release();

    expect(await paid()).toBe(1);
    expect(
      events.filter((event) => event.type === 'guard-violation' && event.path === 'COMMIT'),
    ).toHaveLength(1);
  });
});

describeOnDatabases(['sqlite'], 'A transaction whose lock is taken over', (start) => {
  useTwoOwners(start, receive);

  it('ends with one ROLLBACK, after its work', async () => {
    const sent = new SentStatements();
    const { dataSource, locks } = await owners.add({}, { logger: sent });
    const successor = await owners.add({ plain: true });
    const call = locks.withLock(key(), LONG, (lease) =>
      dataSource.transaction(async (manager) => {
        await pay(manager);
        sent.take();
        await owners.takeOver(lease, successor);
        await lease.extend(LONG.ttlMs);
      }),
    );

    expect([await outcomeOf(call), await paid()]).toEqual(['LEASE_LOST', 0]);
    expect(sent.take().filter((sql) => sql.startsWith('ROLLBACK'))).toEqual(['ROLLBACK']);
  });
});

describeOnDatabases(['postgres'], 'A lock', (start) => {
  useTwoOwners(start, receive);

  it('is released when it expires, although an open transaction has retained it', async () => {
    const clock = new ManualClock();
    const { dataSource, locks } = await owners.add({ clock });
    const call = dataSource.transaction(async (manager) => {
      await locks.withLock(key(), LONG, () => manager.insert(Label, { name: id }));
      jest.spyOn(owners.store, 'renew').mockRejectedValue(new Error('The store is unavailable.'));
      // The store follows the real time, so it keeps the key for ten more minutes.
      await clock.advance(LONG.ttlMs);
      await elsewhere(() => eventually(() => owners.hold(second, key())));
    });

    expect(await outcomeOf(call)).toBe('LEASE_LOST');
  });
});

describeBehindPgBouncer('A transaction whose lock is taken over', (start) => {
  useTwoOwners(start, receive);

  it('is ended by its idle limit, also if it has written no fenced row', async () => {
    const { dataSource, locks, events } = await owners.add({ clock: new ManualClock() });
    const isEnded = () => events.some(({ type }) => type === 'session-terminated');
    const call = locks.withLock(key(), { ttlMs: 3_000 }, (lease) =>
      dataSource.transaction(async (manager) => {
        await manager.insert(Label, { name: id });
        await lose(lease);
        await until('the session ends', isEnded);
      }),
    );

    expect(await outcomeOf(call)).not.toBe('resolved');
    expect([isEnded(), await second.repository(Label).countBy({ name: id })]).toEqual([true, 0]);
  });
});
