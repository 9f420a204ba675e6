// A statement that waits for a second connection is rejected only if the pool can never give it one.
import { setImmediate as nextIteration, setTimeout as sleep } from 'node:timers/promises';

import { DataSource, type DataSourceOptions } from 'typeorm';

import { guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import { Label } from '../../../support/invoices.js';
import { Opened } from '../../../support/opened.js';
import { elsewhere, Owners } from '../../../support/owners.js';

/** Longer than a pool must appear deadlocked. */
const SUSPICION_MS = 700;

describeOnDatabases(['postgres', 'mariadb'], 'A statement beside a transaction', (start, dialect) => {
  const opened = new Opened();
  let owners: Owners;

  beforeAll(async () => void (owners = await Owners.on(await start())));
  afterEach(() => jest.restoreAllMocks());
  afterAll(() => owners.stop());

  /** Delays each later checkout, as a slow login does. */
  function slowDown(dataSource: DataSource, method: 'obtainMasterConnection' | 'obtainSlaveConnection') {
    const obtain = dataSource.driver[method].bind(dataSource.driver);
    jest.spyOn(dataSource.driver, method).mockImplementation(() => sleep(SUSPICION_MS).then(obtain));
  }

  it.each<[string, Partial<DataSourceOptions>]>([
    ['a poolSize from a missing variable', { poolSize: Number(undefined) }],
    ['a poolSize of 0', { poolSize: 0 }],
    ["the other driver's size option", { extra: dialect === 'mysql' ? { max: 1 } : { connectionLimit: 1 } }],
  ])('gets a slow connection from a pool with %s', async (_, source) => {
    const { dataSource } = await owners.add({}, source);
    const count = await dataSource.transaction(() => {
      slowDown(dataSource, 'obtainMasterConnection');
      return dataSource.manager.count(Label);
    });
    expect(count).toBe(0);
  });

  it('is rejected with the key of its lock, also in the next transaction that gets the connection', async () => {
    const { dataSource, locks } = await owners.add({}, { poolSize: 1 });
    const allLocked = deferred();
    let locked = 0;
    const calls = ['a', 'b'].map((id) =>
      locks.withLock(`invoice:${id}`, async () => {
        if ((locked += 1) === 2) allLocked.resolve();
        await allLocked.promise;
        await dataSource.transaction(async (manager) => {
          await manager.insert('Invoice', { id });
          await dataSource.manager.count(Label);
        });
      }),
    );
    expect(await Promise.allSettled(calls)).toMatchObject(
      ['invoice:a', 'invoice:b'].map((key) => ({
        reason: { code: 'OUTSIDE_TRANSACTION', key, message: expect.stringContaining(`under "${key}"`) },
      })),
    );
    expect(await dataSource.manager.count('Invoice')).toBe(0);
  });

  it('is rejected in place of a later transaction that waits for its first connection', async () => {
    const { dataSource } = await owners.add({}, { poolSize: 1 });
    const isWaiting = deferred();
    const deadlocked = dataSource.transaction(() => {
      const counting = dataSource.query('SELECT 1');
      void nextIteration().then(() => isWaiting.resolve());
      return counting;
    });
    const later = isWaiting.promise.then(() => dataSource.transaction((manager) => manager.count(Label)));
    expect(await Promise.allSettled([deadlocked, later])).toMatchObject([
      { reason: { code: 'OUTSIDE_TRANSACTION' } },
      { value: 0 },
    ]);
  });

  // The connection that arrives later goes straight back to the pool, where another call may get it.
  it("is rejected together with another call's statement on its runner", async () => {
    const { dataSource } = await owners.add({}, { poolSize: 1 });
    const shared = dataSource.createQueryRunner();
    let other!: Promise<unknown>;
    const deadlocked = dataSource.transaction(async () => {
      const counting = shared.query('SELECT 1');
      other = elsewhere(() =>
        nextIteration().then(() => shared.query("INSERT INTO label (name) VALUES ('late')")),
      );
      other.catch(() => undefined);
      await counting;
    });
    await expect(deadlocked).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
    await expect(other).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
    expect(await dataSource.manager.count(Label)).toBe(0);
  });

  if (dialect !== 'postgres') return;

  it.each(['enforce', 'observe'] as const)(
    'waits for a runner that has committed and is not yet released (%s)',
    async (mode) => {
      const { dataSource, events } = await owners.add({ mode }, { poolSize: 1 });
      const runner = dataSource.createQueryRunner();
      await runner.startTransaction();
      const counting = dataSource.query('SELECT 1 AS one');
      await runner.commitTransaction();
      await sleep(SUSPICION_MS);
      await runner.release();
      expect(await counting).toEqual([{ one: 1 }]);
      expect(events.filter(({ type }) => type === 'guard-violation')).toEqual([]);
    },
  );

  it("waits for the replica's pool while a transaction has the whole pool of the primary", async () => {
    const { locks } = await owners.add({ plain: true });
    const url = owners.database.place;
    const replication = { master: { url }, slaves: [{ url }], defaultMode: 'master' as const };
    const dataSource = await new DataSource({ type: 'postgres', replication, poolSize: 1 }).initialize();
    opened.atEnd(() => dataSource.destroy());
    guardDataSource(dataSource, locks);
    slowDown(dataSource, 'obtainSlaveConnection');
    const rows = await dataSource.transaction(() => {
      const replica = dataSource.createQueryRunner('slave');
      return replica.query('SELECT 1 AS one').finally(() => replica.release());
    });
    expect(rows).toEqual([{ one: 1 }]);
  });
});
