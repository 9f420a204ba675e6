// On SQLite all calls share one connection. These transactions begin in a helper function, so the async context does not show them.
import type { EntityManager } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import { elsewhere, Owners, seed, type Owner } from '../../support/owners.js';

describeOnDatabases(['sqlite'], 'A lock inside a transaction that a helper began', (start) => {
  let owners: Owners;
  let owner: Owner;
  let other: Owner;
  let lastId = 0;
  let id: string;
  let key: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    [owner, other] = [await owners.add(), await owners.add()];
    await owner.locks.withLock('invoice:boot', () => undefined);
  });
  beforeEach(async () => {
    await seed(owner, (id = `${++lastId}`));
    key = `invoice:${id}`;
  });
  afterAll(() => owners.stop());

  const paid = async () => (await other.repository(Invoice).findOneByOrFail({ id })).paid;
  const add = (manager: EntityManager) => manager.increment(Invoice, { id }, 'paid', 1);
  const isHeld = async () => (await owner.locks.show(key)).holder !== null;

  async function inHelperTransaction(
    end: 'commitTransaction' | 'rollbackTransaction',
    work: (manager: EntityManager) => Promise<unknown>,
  ): Promise<void> {
    const runner = owner.dataSource.createQueryRunner();
    await Promise.resolve().then(() => runner.startTransaction());
    await work(runner.manager).finally(() => runner[end]());
  }

  it.each([
    ['commitTransaction', 2],
    ['rollbackTransaction', 0],
  ] as const)('is retained and resumed until %s(), if the calls pass the manager', async (end, total) => {
    await inHelperTransaction(end, async (manager) => {
      for (const keys of [key, [key, 'invoice:other']])
        await owner.locks.withLock(keys, { transaction: manager, waitMs: 0 }, () => add(manager));
      expect(await isHeld()).toBe(true);
    });
    expect([await paid(), await isHeld()]).toEqual([total, false]);
  });

  it('can be acquired with the manager, and rejects the writes of the former owner', async () => {
    const former = await owners.hold(other, key);
    await owners.store.release({ key: former.qualifiedKey, ownerId: former.ownerId, keepForMs: 0 }, 1_000);
    let release!: () => Promise<unknown>;
    await inHelperTransaction('commitTransaction', async (manager) => {
      const lease = await owner.locks.acquire(key, { transaction: manager });
      release = () => lease.release();
      await lease.run(() => add(manager));
    });
    await release();
    const late = elsewhere(() => former.run(() => add(other.dataSource.manager)));
    await expect(late).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await paid()).toBe(1);
  });

  it('does not start without the manager, and the error names the fix', async () => {
    await inHelperTransaction('commitTransaction', (manager) =>
      expect(owner.locks.withLock(key, { ttlMs: 3_000 }, () => add(manager))).rejects.toMatchObject({
        code: 'STORE_UNAVAILABLE',
        message: expect.stringContaining('{ transaction: manager }'),
      }),
    );
    expect([await paid(), await isHeld()]).toEqual([0, false]);
  });
});
