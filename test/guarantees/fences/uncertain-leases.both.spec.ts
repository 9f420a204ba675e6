// While the lock store does not respond to renewals, the fence alone decides about a write.
import { type Lease, memoryStore } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { fencedTransaction } from 'nestjs-distributed-lock/typeorm';
import type { EntityManager } from 'typeorm';

import { describeOnEachDialect } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import { type Owner, Owners, seed } from '../../support/owners.js';

const PAID = { status: 'PAID' };
const update = (id: string) => (manager: EntityManager) => manager.update(Invoice, { id }, PAID);

const WRITES: Record<string, (manager: EntityManager, id: string) => Promise<unknown>> = {
  'save()': (manager, id) => manager.save(Invoice, { id, ...PAID }),
  'update()': (manager, id) => update(id)(manager),
  'a query builder': (manager, id) =>
    manager.createQueryBuilder().update(Invoice).set(PAID).where({ id }).execute(),
  'a transaction': (manager, id) => manager.transaction(update(id)),
  'fencedTransaction()': (_, id) => fencedTransaction(update(id)),
};

describeOnEachDialect('Under an uncertain lease', (start) => {
  const clock = new ManualClock();
  let owners: Owners;
  let owner: Owner;
  let successor: Owner;
  let invoices = 0;

  beforeAll(async () => {
    const store = Object.assign(memoryStore(), { renew: () => Promise.reject(new Error('no response')) });
    owners = await Owners.on(await start(), undefined, store);
    [owner, successor] = [await owners.add({ clock }), await owners.add()];
  });
  afterAll(() => owners.stop());

  async function outcomeOf(write: (typeof WRITES)[string], meanwhile?: (lease: Lease) => Promise<unknown>) {
    const id = String((invoices += 1));
    await seed(owner, id);
    const lease = await owner.locks.acquire(`invoice:${id}`, { ttlMs: 60_000 });
    const told = await lease
      .run(async () => {
        await clock.advance(41_000);
        expect(() => lease.assertHeld()).toThrow(expect.objectContaining({ code: 'LEASE_UNCERTAIN' }));
        await meanwhile?.(lease);
        await write(owner.dataSource.manager, id);
      })
      .then(
        () => 'written',
        ({ code }) => code,
      );
    await lease.release();
    return [told, (await owner.repository(Invoice).findOneByOrFail({ id })).status];
  }

  describe.each(Object.entries(WRITES))('%s', (_, write) => {
    it('writes', async () => {
      expect(await outcomeOf(write)).toEqual(['written', 'PAID']);
    });

    it('is rejected after a newer owner has begun', async () => {
      const takeOver = (lease: Lease) => owners.takeOver(lease, successor);
      expect(await outcomeOf(write, takeOver)).toEqual(['FENCED_OUT', 'READY']);
    });

    it('is rejected once the lease has expired', async () => {
      expect(await outcomeOf(write, () => clock.advance(19_000))).toEqual(['LEASE_LOST', 'READY']);
    });
  });
});
