import type { EntityManager, QueryRunner } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { elsewhere, Owners, seed, type Owner } from '../../support/owners.js';
import { deferred } from '../../support/deferred.js';

const LONG = { ttlMs: 120_000, waitMs: 20_000 };

describeOnDatabases(['postgres', 'mariadb'], 'A second call for a retained key', (start) => {
  let owners: Owners;
  let owner: Owner;
  let db: EntityManager;
  let lastId = 0;
  let id: string;

  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    owners = await Owners.on(await start());
    owner = await owners.add();
    db = owner.dataSource.manager;
  });
  beforeEach(async () => {
    await seed(owner, (id = `${++lastId}`));
    owner.events.length = 0;
  });
  afterAll(() => owners.stop());

  const locked = <T>(work: () => Promise<T>, options = {}) =>
    owner.locks.withLock(`invoice:${id}`, { ...LONG, ...options }, work);
  const paid = async (manager = db) => (await manager.findOneByOrFail(Invoice, { id })).paid;
  const add = async (manager = db) => manager.update(Invoice, { id }, { paid: (await paid(manager)) + 1 });
  const label = (manager: EntityManager, name = 'a') => manager.insert(Label, { name: `${id}${name}` });
  const labels = (manager = db) => manager.countBy(Label, [{ name: `${id}a` }, { name: `${id}b` }]);
  const isHeld = async () => (await owner.locks.show(`invoice:${id}`)).holder !== null;
  const violations = () => owner.events.filter(({ type }) => type === 'guard-violation');

  /**
   * Runs `work` in a transaction that the library cannot link to the caller, either by the async context or by an HTTP
   * request.
   */
  async function unidentified(work: (manager: EntityManager) => Promise<unknown>): Promise<void> {
    const runner: QueryRunner = owner.dataSource.createQueryRunner();
    await Promise.resolve().then(() => runner.startTransaction('READ COMMITTED'));
    await work(runner.manager)
      .then(() => runner.commitTransaction())
      .finally(() => runner.release());
  }

  it('retains the lock for an inner transaction that has passed the outer manager, and outlives it', async () => {
    const [written, finish] = [deferred(), deferred()];
    let queued!: Promise<unknown>;
    await db.transaction(async (outer) => {
      await locked(() => label(outer));
      queued = db.transaction((inner) =>
        locked(() => add(inner), { transaction: outer }).then(() => (written.resolve(), finish.promise)),
      );
      await Promise.race([written.promise, queued]);
    });
    const wasHeld = await isHeld();
    finish.resolve();
    await queued;
    expect([wasHeld, await paid(), await isHeld()]).toEqual([true, 1, false]);
  });

  it('may make a guarded write on another connection, if the transaction has made none', async () => {
    await db.transaction(async (outer) => {
      await locked(() => label(outer));
      await locked(() => add(), { transaction: outer });
      await locked(() => db.transaction(add), { transaction: outer });
    });
    expect([await paid(), await isHeld(), violations()]).toEqual([2, false, []]);
  });

  it.each([LONG.waitMs, 0])('enters in an unidentified transaction, with waitMs %d', async (waitMs) => {
    await unidentified(async (transaction) => {
      await locked(() => label(transaction), { transaction, waitMs });
      await locked(() => label(transaction, 'b'), { transaction, waitMs });
    });
    expect([await labels(), await isHeld()]).toEqual([2, false]);
  });

  it('runs concurrent calls of an unidentified transaction one at a time', async () => {
    await unidentified((transaction) =>
      Promise.all([1, 2, 3].map(() => locked(() => add(transaction), { transaction }))),
    );
    expect([await paid(), await isHeld()]).toEqual([3, false]);
  });

  it('is not let in from outside the transaction', async () => {
    await db.transaction(async (manager) => {
      await locked(() => add(manager));
      for (const waitMs of [0, 600])
        await expect(elsewhere(() => locked(() => add(), { waitMs }))).rejects.toMatchObject({
          code: 'LOCK_TIMEOUT',
        });
    });
  });

  it('rejects a write from a snapshot that misses the write of another call', async () => {
    const outcome = db.transaction('REPEATABLE READ', async (transaction) => {
      await locked(() => paid(transaction));
      await locked(() => add(), { transaction });
      await locked(() => add(transaction), { transaction });
    });
    await expect(outcome).rejects.toMatchObject({ code: 'LOCK_INSIDE_TRANSACTION' });
    expect(await paid()).toBe(1);
  });

  it('rejects a read that misses an uncommitted unfenced write', async () => {
    await db.transaction(async (outer) => {
      await locked(() => label(outer));
      await expect(locked(() => labels(), { transaction: outer })).rejects.toMatchObject({
        code: 'OUTSIDE_TRANSACTION',
      });
    });
    expect(await labels()).toBe(1);
  });

  it('rejects a read that misses an uncommitted guarded write', async () => {
    await db.transaction(async (outer) => {
      await locked(() => add(outer));
      await expect(
        db.transaction((inner) => locked(() => add(inner), { transaction: outer })),
      ).rejects.toMatchObject({
        code: 'OUTSIDE_TRANSACTION',
      });
    });
    expect(await paid()).toBe(1);
  });
});
