// What the fence of a DataSource does besides a raise at acquisition: probes, resets, received tokens and pins.
import { type Clock, LockService } from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';
import { fencedTransaction, guardDataSource, type GuardOptions } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';

import { describeOnDatabases } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { Opened } from '../../support/opened.js';
import { elsewhere, type Owner, type Owners } from '../../support/owners.js';
import { useTwoOwners } from '../../support/two-owners.js';

const ENTITIES = [Invoice, InvoiceLine, Label];
const PROBE_MS = 60_000;

const eventsOf = ({ events }: Owner, type: string) => events.filter((event) => event.type === type);

afterEach(() => jest.restoreAllMocks());

describeOnDatabases(['sqlite'], 'The fence', (start) => {
  const opened = new Opened();
  let owners: Owners, first: Owner, second: Owner, id: string, key: string;
  useTwoOwners(start, (fixture) => {
    ({ owners, first, second, id } = fixture);
    key = `invoice:${id}`;
    first.events.length = second.events.length = 0;
  });

  const keys = async () =>
    (await first.dataSource.query<{ key: string }[]>('SELECT key FROM lock_fence')).map((row) => row.key);

  describe('in a database that has lost its table', () => {
    async function guarded(entities: (new () => object)[], options: GuardOptions) {
      const locks = new LockService({ stores: { default: owners.store }, tenant: () => 'red' });
      const dataSource = await owners.database.connect({ entities });
      guardDataSource(dataSource, locks, options);
      await locks.withLock(key, () => undefined);
      await first.dataSource.query('ALTER TABLE lock_fence RENAME TO lost');
      opened.atEnd(async () => {
        await dataSource.destroy();
        await first.dataSource.query('DROP TABLE IF EXISTS lock_fence');
        await first.dataSource.query('ALTER TABLE lost RENAME TO lock_fence');
      });
      return locks;
    }

    it('fails a health check', async () => {
      const { fences } = await guarded(ENTITIES, {});
      await expect(fences.probe(PROBE_MS)).rejects.toThrow('no such table: lock_fence');
    });

    it.each<[string, (new () => object)[], GuardOptions]>([
      ['no entity is fenced', [Label], {}],
      ["the database is one tenant's", ENTITIES, { tenant: 'red' }],
      ['no acquisition needs it', ENTITIES, { fenceOnAcquire: false }],
    ])('passes a health check if %s', async (_, entities, options) => {
      const { fences } = await guarded(entities, options);
      await expect(fences.probe(PROBE_MS)).resolves.toBeUndefined();
    });

    it('is not created by a reset if no entity is fenced', async () => {
      await LockTesting.resetDatabase(await guarded([Label], {}));
      await expect(keys()).rejects.toThrow('no such table: lock_fence');
    });
  });

  it('passes a health check, and is emptied by a reset', async () => {
    await first.locks.withLock(key, () => undefined);
    await first.locks.fences.probe(PROBE_MS);
    expect(await keys()).toContain(key);

    await LockTesting.resetDatabase(first.locks);
    expect(await keys()).toEqual([]);
  });

  it('times its setup only for the first lock', async () => {
    const manual = new ManualClock();
    const delaysMs: number[] = [];
    const clock: Clock = {
      monotonicMs: () => manual.monotonicMs(),
      wallMs: () => manual.wallMs(),
      schedule: (delayMs, run) => (delaysMs.push(delayMs), manual.schedule(delayMs, run)),
    };
    const { locks } = await owners.add({ clock });
    for (let count = 0; count < 3; count++) await locks.withLock(key, { ttlMs: 120_000 }, () => undefined);

    expect(delaysMs.filter((delayMs) => delayMs === 15_000)).toHaveLength(1);
  });

  it('is raised once for statements that are the first at the same time', async () => {
    const lazy = await owners.add({ fenceOnAcquire: false });
    const count = () => lazy.repository(Invoice).countBy({ id });

    expect(await lazy.locks.withLock(key, () => Promise.all([count(), count()]))).toEqual([1, 1]);
    expect(eventsOf(lazy, 'fence-raised')).toHaveLength(1);
  });

  describe('that receives a token', () => {
    it('reports a raise only if the token is new to it', async () => {
      const lease = await owners.hold(await owners.add({ plain: true }), key);
      await first.locks.acceptToken(lease);
      await first.locks.acceptToken(lease);

      expect(eventsOf(first, 'fence-raised')).toEqual([
        { type: 'fence-raised', key, template: 'invoice:<id>', store: 'default', token: lease.token },
      ]);
    });

    it('stores nothing for a key that protects no row here', async () => {
      await first.locks.acceptToken(await owners.hold(second, 'report'));

      expect(await keys()).not.toContain('report');
    });

    it('reports no stale write for a token from the future', async () => {
      const accepted = first.locks.acceptToken({ key, token: Number.MAX_SAFE_INTEGER });

      await expect(accepted).rejects.toMatchObject({ code: 'FENCING_TOKEN_INVALID' });
      expect(eventsOf(first, 'stale-write-refused')).toEqual([]);
    });
  });

  it('keeps other writers out of the file from the beginning of a fenced transaction', async () => {
    const { dataSource } = await owners.add({ plain: true }, { timeout: 0 });
    const write = () => elsewhere(() => dataSource.query('UPDATE lock_fence SET token = token'));

    await expect(first.locks.withLock(key, () => fencedTransaction(write))).rejects.toThrow(
      'database is locked',
    );
  });

  it('rejects a stale owner that raises it inside a transaction', async () => {
    await first.locks.withLock(key, () => undefined);
    await first.dataSource.query('UPDATE lock_fence SET token = ? WHERE key = ?', [2 ** 53 - 1, key]);
    const call = first.dataSource.transaction((transaction) =>
      first.locks.withLock(key, { transaction }, () => 'entered'),
    );

    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });

  it('explains a read-only file once to each of the callers that wait for its self-test', async () => {
    const { locks, dataSource } = await owners.add();
    await dataSource.query('PRAGMA query_only = ON');
    const lock = (one: string) => locks.withLock(one, () => 'entered').catch(String);
    const messages = await Promise.all([lock(key), lock(`${key}-other`)]);

    expect(messages.map((message) => message.match(/readOnly: true/g)?.length)).toEqual([1, 1]);
  });
});

describeOnDatabases(['postgres'], 'The fence', (start) => {
  let owners: Owners, first: Owner, second: Owner, id: string;
  useTwoOwners(start, (fixture) => ({ owners, first, second, id } = fixture));

  it('does not fail the first lock if its login takes longer than a command may', async () => {
    const clock = new ManualClock();
    const { locks } = await owners.add({ clock }, { poolSize: 1 });
    const connect = pg.Client.prototype.connect as (this: pg.Client, ...args: unknown[]) => void;
    jest.spyOn(pg.Client.prototype, 'connect').mockImplementationOnce(function (this: pg.Client, ...args) {
      void clock.advance(10_000).then(() => connect.apply(this, args));
    });

    expect(await locks.withLock(`invoice:${id}`, { ttlMs: 120_000 }, () => clock.monotonicMs())).toBe(10_000);
  });

  it('ends the transaction of a force-released holder whose key protects no entity', async () => {
    const lease = await owners.hold(first, 'report');
    const [begun, released] = [deferred(), deferred()];
    const work = () => first.dataSource.transaction(() => (begun.resolve(), released.promise));
    const outcome = lease.run(work).then(
      () => 'committed',
      () => 'terminated',
    );
    await begun.promise;
    await second.locks.forceRelease('report', { token: lease.token, reason: 'it hangs' });
    released.resolve();

    expect(await outcome).toBe('terminated');
    expect(eventsOf(second, 'session-terminated')).toMatchObject([{ key: 'report', template: 'report' }]);
  });

  it('is pinned in a transaction that began before its DataSource was guarded', async () => {
    const { locks, dataSource } = await owners.add({ plain: true });
    const lockRow = () =>
      second.dataSource.query(`SELECT FROM lock_fence WHERE key = 'invoice:${id}' FOR UPDATE NOWAIT`);
    const call = dataSource.transaction((manager) => {
      guardDataSource(dataSource, locks);
      return locks.withLock(`invoice:${id}`, () => fencedTransaction(() => elsewhere(lockRow), { manager }));
    });

    await expect(call).rejects.toMatchObject({ code: '55P03' });
  });
});
