// What the fence of a DataSource does besides a raise at acquisition: its boot, probes, resets, received tokens and pins.
import { Test } from '@nestjs/testing';
import { type Clock, DistributedLockModule, type Lease, LockService } from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  FencedBy,
  fencedTransaction,
  guardDataSource,
  type GuardOptions,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';
import { DataSource, type DataSourceOptions, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { Opened } from '../../support/opened.js';
import { elsewhere, type Owner, type Owners } from '../../support/owners.js';
import { SentStatements } from '../../support/sent-statements.js';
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

  it('rejects a stale owner inside a transaction as it does outside', async () => {
    const key = `invoice:${id}`;
    await first.dataSource.query(`INSERT INTO lock_fence VALUES ($1, 'memory:default', $2, 'newer')`, [
      key,
      2 ** 53 - 1,
    ]);
    const call = first.dataSource.transaction((transaction) =>
      first.locks.withLock(key, { transaction }, () => 'entered'),
    );

    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });

  it('lets no fenced transaction commit after its lock was lost, even in observing mode', async () => {
    const observer = await owners.add({ mode: 'observe' });
    const lease = await owners.hold(observer, `invoice:${id}`);
    const call = lease.run(() =>
      fencedTransaction(async (manager) => {
        await manager.insert(Label, { name: 'late' });
        await owners.store.release({ key: lease.qualifiedKey, ownerId: lease.ownerId, keepForMs: 0 }, 1_000);
        await lease.extend(120_000).catch(() => undefined);
      }),
    );

    await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await first.repository(Label).countBy({ name: 'late' })).toBe(0);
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

describeOnDatabases(['mariadb'], 'A COMMIT in observing mode', (start) => {
  let owners: Owners, id: string;
  useTwoOwners(start, (fixture) => ({ owners, id } = fixture));

  // If no row has changed, COMMIT waits for the fence, and is checked again afterwards.
  describe.each([
    ['a row', 'READY'],
    ['no row', 'NO SUCH'],
  ])('after an update of %s', (_, status) => {
    async function commitAfter(mishap: (manager: EntityManager, lease: Lease) => unknown) {
      jest.spyOn(process, 'emitWarning').mockImplementation();
      const { dataSource, locks, events } = await owners.add({ mode: 'observe' });
      const call = locks.withLock(`invoice:${id}`, (lease) =>
        dataSource.transaction(async (manager) => {
          await manager.update(Invoice, { id, status }, { status: 'SETTLED' });
          await mishap(manager, lease);
        }),
      );
      const error: unknown = await call.catch((reason: unknown) => reason);
      const reports = events.flatMap((event) => (event.type === 'guard-violation' ? event.problem : []));
      return { error, reports };
    }

    it('is reported once if its lock was lost', async () => {
      const { reports } = await commitAfter((_manager, lease) => lease.lose('expired'));

      expect(reports.filter((problem) => problem === 'is committed without its lock')).toHaveLength(1);
    });

    it('passes and is reported once if it follows a deadlock', async () => {
      const deadlock = "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213";
      const { error, reports } = await commitAfter((manager) =>
        manager.query(deadlock).catch(() => undefined),
      );

      expect(error).toBeUndefined();
      expect(reports).toEqual(['continues a transaction that the server has rolled back']);
    });
  });
});

describeOnDatabases(['sqlite'], 'The fence at boot', (start) => {
  @Entity()
  @FencedBy('note:<id>')
  class Note {
    @PrimaryColumn('int') id!: number;
    @LockTokenColumn() lockToken!: number;
  }

  const sent = new SentStatements();
  let database: TestDatabase;
  let admin: DataSource;

  beforeEach(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    database = await start();
    admin = await database.connect();
  });
  afterEach(() => database.stop());

  /** Boots an application and closes it. Returns the statements of that boot. */
  async function boot(source: Partial<DataSourceOptions>, options: GuardOptions = {}): Promise<string> {
    const useValue = await database.connect({ entities: [Note], logger: sent, ...source });
    const providers = [{ provide: DataSource, useValue }];
    const imports = [
      { module: class Database {}, global: true, providers, exports: [DataSource] },
      DistributedLockModule.forRoot({ store: 'memory:' }),
      DistributedLockTypeOrmModule.forRoot(options),
    ];
    sent.take();
    const app = await Test.createTestingModule({ imports }).compile();
    app.useLogger(false);
    await (await app.init()).close();
    return sent.take().join('\n');
  }

  it('creates no table if no entity is fenced', async () => {
    await boot({ entities: [Label], synchronize: true });

    await expect(admin.query('SELECT * FROM lock_fence')).rejects.toThrow('no such table');
  });

  it("forgets an earlier store's tokens only with synchronize", async () => {
    const keys = () => admin.query("SELECT key FROM lock_fence WHERE store_id = 'redis:default'");
    await boot({ synchronize: true });
    await admin.query("INSERT INTO lock_fence VALUES ('note:1', 'redis:default', 41, 'old')");
    await boot({});
    expect(await keys()).toEqual([{ key: 'note:1' }]);

    await boot({ synchronize: true });
    expect(await keys()).toEqual([]);
  });

  it('looks for write triggers only if an entity is not fenced', async () => {
    const search = /type = 'trigger'/;

    expect(await boot({ synchronize: true })).not.toMatch(search);
    expect(await boot({ entities: [Note, Label] })).toMatch(search);
  });

  describe('in observing mode', () => {
    const OBSERVE = { mode: 'observe' } as const;

    it('fails without the token column, which each write would need', async () => {
      await createLockTables(admin);
      await admin.query('CREATE TABLE note (id int PRIMARY KEY)');

      await expect(boot({}, OBSERVE)).rejects.toThrow('table note has no column lockToken');
    });

    it('only needs a readable fence table if the token column takes NULL', async () => {
      await admin.query('CREATE TABLE note (id int PRIMARY KEY, lockToken bigint)');
      await expect(boot({}, OBSERVE)).rejects.toThrow('has no table lock_fence');

      await createLockTables(admin);
      expect(await boot({}, OBSERVE)).not.toContain('lock_self_test');
    });
  });
});
