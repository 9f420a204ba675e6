// The application and its packages wrap the same methods of TypeORM as the guard. Both keep working.

import { DataSource, EntityManager, type QueryRunner, SelectQueryBuilder } from 'typeorm';

import {
  fencedTransaction,
  installWriteTrigger,
  readAndFence,
  removeWriteTrigger,
} from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../support/databases.js';
import { Invoice, Label } from '../support/invoices.js';
import { type Owner, Owners, seed } from '../support/owners.js';
import { warningsIn } from '../../libs/distributed-lock/test/spied-warnings.js';

type Send = (sql: string, ...rest: unknown[]) => Promise<unknown>;

function onEachRunner(dataSource: DataSource, wrap: (runner: QueryRunner) => void) {
  const create = dataSource.createQueryRunner.bind(dataSource);
  const wrapped = new WeakSet<QueryRunner>();
  dataSource.createQueryRunner = (mode) => {
    const runner = create(mode);
    if (!wrapped.has(runner)) wrap(runner);
    wrapped.add(runner);
    return runner;
  };
}

function wrapQuery(runner: QueryRunner, around: (send: Send, ...args: Parameters<Send>) => Promise<unknown>) {
  const send = runner.query.bind(runner) as Send;
  runner.query = ((...args: Parameters<Send>) => around(send, ...args)) as QueryRunner['query'];
}

/** A copy of the DataSource and its driver, as packages for row-level security make one for each request. */
function copyOf(dataSource: DataSource, wrap: (runner: QueryRunner) => void): DataSource {
  const Driver = dataSource.driver.constructor as new () => { createQueryRunner(mode: string): QueryRunner };
  class TenantDriver extends Driver {
    override createQueryRunner(mode: string) {
      const runner = super.createQueryRunner(mode);
      wrap(runner);
      return runner;
    }
  }
  const copy: DataSource = Object.assign(Object.create(DataSource.prototype), dataSource);
  const property = Object.hasOwn(dataSource.driver, 'dataSource') ? 'dataSource' : 'connection';
  copy.driver = Object.assign(Object.create(TenantDriver.prototype), dataSource.driver, { [property]: copy });
  return Object.assign(copy, { manager: copy.createEntityManager() });
}

const [SET_TENANT, RESET_TENANT] = ["SELECT 'set'", "SELECT 'reset'"];

function setTenantAroundQueries(runner: QueryRunner) {
  wrapQuery(runner, async (send, sql, ...rest) => {
    if (!sql.includes('invoice')) return send(sql, ...rest);
    await send(SET_TENANT);
    const result = await send(sql, ...rest);
    await send(RESET_TENANT);
    return result;
  });
}

/** Counts the statements on invoices that reach their connection with and without a tenant. */
function countTenants(dataSource: DataSource) {
  const counts = { with: 0, without: 0 };
  const withTenant = new Set<unknown>();
  dataSource.logger.logQuery = (sql, _parameters, runner) => {
    if (sql === SET_TENANT) withTenant.add(runner);
    else if (sql === RESET_TENANT) withTenant.delete(runner);
    else if (/["`]invoice/.test(sql)) counts[withTenant.has(runner) ? 'with' : 'without'] += 1;
  };
  return counts;
}

describeOnEachDatabase('Beside the guard', (start, dialect) => {
  let owners: Owners, owner: Owner, successor: Owner, dataSource: DataSource;
  let id = '0';

  beforeAll(async () => {
    owners = await Owners.on(await start());
    successor = await owners.add();
  });
  beforeEach(async () => {
    ({ dataSource } = owner = await owners.add());
    await seed(successor, (id = `${Number(id) + 1}`));
    await locked(async () => {}); // The first lock runs the self-test.
  });
  afterEach(async () => {
    jest.restoreAllMocks();
    await owner.stop();
  });
  afterAll(() => owners.stop());

  const locked = <T>(work: () => Promise<T>) => owner.locks.withLock(`invoice:${id}`, work);
  const paid = async () => (await successor.repository(Invoice).findOneByOrFail({ id })).paid;
  const stale = (work: () => Promise<unknown>) =>
    owner.locks.withLock(`invoice:${id}`, async (lease) => {
      await (await owners.takeOver(lease, successor)).release();
      await work();
    });

  it('a later patch of a prototype runs', async () => {
    const save = jest.spyOn(EntityManager.prototype, 'save');
    const create = jest.spyOn(DataSource.prototype, 'createQueryBuilder');
    await locked(() => dataSource.manager.save(Invoice, { id, paid: 1 }));
    expect(save.mock.calls.map((args) => args.length)).toEqual([2]);
    expect(create).toHaveBeenCalledWith(Invoice, 'Invoice', expect.anything());
    await expect(stale(() => dataSource.manager.save(Invoice, { id, paid: 2 }))).rejects.toMatchObject({
      code: 'FENCED_OUT',
    });
  });

  it.each(['runner', 'prototype'])(
    'a wrapper of startTransaction() on the %s runs for each save()',
    async (place) => {
      const spies: jest.SpyInstance[] = [];
      const spyOn = (runner: QueryRunner) => void spies.push(jest.spyOn(runner, 'startTransaction'));
      if (place === 'runner') onEachRunner(dataSource, spyOn);
      else spyOn(Object.getPrototypeOf(dataSource.createQueryRunner()));
      await locked(() => dataSource.manager.save(Invoice, { id, paid: 1 }));
      expect(spies.flatMap(({ mock }) => mock.calls)).toHaveLength(1);
    },
  );

  it('a builder that was created with new is rejected with a fix that works', async () => {
    class ScopedBuilder extends SelectQueryBuilder<Invoice> {}
    const update = (builder: ScopedBuilder, cents: number) => () =>
      builder.update(Invoice).set({ paid: cents }).where({ id }).execute();
    const constructed = new ScopedBuilder(dataSource.createQueryBuilder());
    await expect(locked(update(constructed, 1))).rejects.toThrow('Object.setPrototypeOf(');
    const converted = () => Object.setPrototypeOf(dataSource.createQueryBuilder(), ScopedBuilder.prototype);
    await locked(update(converted(), 2));
    await expect(stale(update(converted(), 3))).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await paid()).toBe(2);
  });

  /** Inserts a label, and is then rejected without an SQL error. Returns how many labels the next transaction commits. */
  async function labelsLeftByStaleOwner() {
    const before = await successor.repository(Label).count();
    const work = async (manager: EntityManager) => {
      await manager.save(Label, { name: `stale ${id}` });
      await manager.save(Invoice, { id, paid: 0 });
    };
    await expect(stale(() => dataSource.transaction(work))).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await Promise.all([1, 2, 3].map(() => dataSource.transaction((manager) => manager.count(Label))));
    return (await successor.repository(Label).count()) - before;
  }

  it('a wrapper may send a statement before the ROLLBACK of a stale owner', async () => {
    const afterTransactionRollback = jest.fn();
    dataSource.subscribers.push({ afterTransactionRollback });
    onEachRunner(dataSource, (runner) =>
      wrapQuery(runner, (send, ...args) => send(SET_TENANT).then(() => send(...args))),
    );
    expect(await labelsLeftByStaleOwner()).toBe(0);
    expect(afterTransactionRollback).toHaveBeenCalledTimes(1);
  });

  // SQLite has no pool, and no session that could carry a tenant.
  if (dialect === 'sqlite') return;

  it.each([
    ['throws', () => Promise.reject(Object.assign(new Error('no tenant'), { code: 'NO_TENANT' }))],
    ['drops it', () => Promise.resolve()],
  ])('no connection is reused inside its transaction if a wrapper of ROLLBACK %s', async (_, instead) => {
    onEachRunner(dataSource, (runner) =>
      wrapQuery(runner, (send, sql, ...rest) => (sql === 'ROLLBACK' ? instead() : send(sql, ...rest))),
    );
    expect(await labelsLeftByStaleOwner()).toBe(0);
  });

  it('a statement of the first connect() precedes all others, also with the write trigger', async () => {
    const admin = successor.dataSource.createQueryRunner();
    await installWriteTrigger(admin, 'invoice');
    const counts = countTenants(dataSource);
    onEachRunner(dataSource, (runner) => {
      const connect = runner.connect.bind(runner);
      let calls = 0;
      runner.connect = async () => {
        const client = await connect();
        if (calls++ === 0) await runner.query(SET_TENANT);
        return client;
      };
    });
    await dataSource.manager.countBy(Invoice, { id });
    await locked(() => dataSource.manager.update(Invoice, { id }, { paid: 1 }));
    await removeWriteTrigger(admin, 'invoice').finally(() => admin.release());
    expect([counts, await paid()]).toEqual([{ with: 2, without: 0 }, 1]);
  });

  describe.each(['a copy of the DataSource', 'a wrapper of query()'])(
    '%s that sets and resets a tenant',
    (way) => {
      function withTenant(source: DataSource) {
        if (way.includes('copy')) return copyOf(source, setTenantAroundQueries);
        onEachRunner(source, setTenantAroundQueries);
        return source;
      }

      it.each(['enforce', 'observe'] as const)('covers each statement, in the mode %s', async (mode) => {
        await owner.stop();
        ({ dataSource } = owner = await owners.add({ mode }));
        await locked(async () => {});
        const label = await successor.repository(Label).save({ name: `label ${id}` });
        const [counts, source] = [countTenants(dataSource), withTenant(dataSource)];
        const update = (manager: EntityManager) => manager.update(Invoice, { id }, { paid: 7777 });
        await locked(async () => {
          await fencedTransaction(update, { dataSource: source });
          await readAndFence(Invoice, id, { dataSource: source });
          await source.transaction(async (manager) => {
            await fencedTransaction(update, { manager });
            await Promise.all([update(manager), update(manager), manager.count(Invoice)]);
          });
          await source.manager.update(Invoice, { paid: 7777 }, { paid: 1 });
          await source.createQueryBuilder().relation(Invoice, 'labels').of(id).add(label);
          await source.manager.softRemove(Invoice, { id });
        });
        expect(counts.without).toBe(0);
        expect(counts.with).toBeGreaterThan(9);
      });

      it('keeps the lock for a transaction that began before it', async () => {
        const warnings = jest.spyOn(process, 'emitWarning');
        await withTenant(dataSource).transaction('READ COMMITTED', async (transaction) => {
          const book = () => transaction.increment(Invoice, { id }, 'paid', 1);
          await owner.locks.withLock(`invoice:${id}`, { transaction }, book);
          await owner.locks.withLock(`invoice:${id}`, { transaction, waitMs: 0 }, book);
        });
        expect(await paid()).toBe(2);
        expect(warningsIn(warnings, 'TRANSACTION_UNTRACKED')).toEqual([]);
      });

      it('still rejects a stale owner, and raw SQL', async () => {
        const { manager } = withTenant(dataSource);
        await expect(stale(() => manager.update(Invoice, { id }, { paid: 1 }))).rejects.toMatchObject({
          code: 'FENCED_OUT',
        });
        await expect(manager.query('UPDATE invoice SET paid = 2')).rejects.toMatchObject({
          code: 'UNFENCED_WRITE',
        });
        expect(await paid()).toBe(0);
      });
    },
  );
});
