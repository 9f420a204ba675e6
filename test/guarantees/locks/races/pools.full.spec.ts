import { setTimeout as pause } from 'node:timers/promises';

import type { EntityManager, QueryRunner } from 'typeorm';

import { fencedTransaction, unfenced, type GuardOptions } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../../support/databases.js';
import { Invoice, InvoiceLine } from '../../../support/invoices.js';
import { empty, Owners, seed, withOwners, type Owner } from '../../../support/owners.js';
import { deferred } from '../../../support/deferred.js';

const rawBegin = (runner: QueryRunner): Promise<unknown> => runner.query('BEGIN');
const TICKS = 10;

describeOnEachDialect('Twenty locked calls with transactions at once', (start, dialect) => {
  const ids = Array.from({ length: 20 }, (_, i) => `${i}`);
  let owners: Owners;

  beforeAll(async () => {
    owners = await Owners.on(await start());
  });
  afterAll(() => owners.stop());

  async function ownerWith(poolSize: number, options: GuardOptions = {}): Promise<Owner> {
    const owner = await owners.add(options, { poolSize });
    await empty(owner);
    await seed(owner, ...ids);
    // The first lock opens connections and tests the guards, which is not what is measured here.
    await owner.locks.withLock('invoice:warm-up', { ttlMs: 60_000 }, () => undefined);
    return owner;
  }

  const locked = (owner: Owner, id: string, work: () => Promise<unknown>): Promise<unknown> =>
    owner.locks.withLock(`invoice:${id}`, { waitMs: 60_000 }, work);

  for (const poolSize of [1, 2]) {
    it(`finish with a pool of ${poolSize}, and each keeps or loses only its own writes`, async () => {
      const owner = await ownerWith(poolSize);
      const pay = (id: string) => async (manager: EntityManager) => {
        const invoice = await manager.findOneByOrFail(Invoice, { id });
        await manager.save(Object.assign(invoice, { paid: 1 }));
        await pause(Math.random() * 5);
        if (Number(id) % 4 === 3) throw new Error('declined');
        await manager.increment(Invoice, { id }, 'paid', 1);
      };
      const calls = ids.flatMap((id) => [
        locked(owner, id, () =>
          Number(id) % 2 === 0
            ? fencedTransaction(pay(id), { dataSource: owner.dataSource })
            : owner.dataSource.transaction(pay(id)),
        ),
        locked(owner, id, () => owner.repository(Invoice).save({ id, status: 'SEEN' })),
      ]);
      const outcomes = await Promise.allSettled(calls);
      expect(outcomes.filter(({ status }) => status === 'rejected')).toHaveLength(5);
      for (const { id, paid, status } of await owner.repository(Invoice).find()) {
        expect({ id, paid, status }).toEqual({ id, paid: Number(id) % 4 === 3 ? 0 : 2, status: 'SEEN' });
      }
    });

    it(`take no second connection for a guard, by whichever path, with a pool of ${poolSize}`, async () => {
      const owner = await ownerWith(poolSize, { fenceOnAcquire: false });
      const lines = owner.repository(InvoiceLine);
      const calls = ids.map((id) =>
        locked(owner, id, async () => {
          await owner.repository(Invoice).update({ id }, { paid: 1 });
          await owner.repository(Invoice).save({ id, status: 'SEEN' });
          await lines.insert({ invoice: { id }, text: 'new' });
          await lines.remove(await lines.findBy({ invoice: { id } }));
          await fencedTransaction((manager) => manager.update(Invoice, { id }, { paid: 2 }), {
            dataSource: owner.dataSource,
          });
        }),
      );
      await Promise.all(calls);
      expect(await owner.repository(Invoice).countBy({ paid: 2, status: 'SEEN' })).toBe(ids.length);
      expect(await lines.count()).toBe(0);
    });

    if (dialect === 'sqlite') continue; // all share one connection, so there is no second one to request

    it(`fail instead of deadlocking, and name the pool of ${poolSize}, when each requests another connection outside its transaction`, async () => {
      const owner = await ownerWith(poolSize);
      const allCheckedOut = deferred();
      let checkedOut = 0;
      const calls = ids.map((id) =>
        locked(owner, id, () =>
          owner.dataSource.transaction(async (manager) => {
            await manager.update(Invoice, { id }, { paid: 1 });
            if ((checkedOut += 1) === poolSize) allCheckedOut.resolve();
            await allCheckedOut.promise;
            return owner.repository(Invoice).findOneByOrFail({ id }); // not the manager's: another connection
          }),
        ),
      );
      const rejected = (await Promise.allSettled(calls)).filter((outcome) => outcome.status === 'rejected');
      for (const { reason } of rejected) {
        expect(reason).toMatchObject({
          code: 'OUTSIDE_TRANSACTION',
          message: expect.stringContaining(`all ${poolSize} connections of the pool`) as string,
        });
      }
      expect(rejected.length).toBeGreaterThanOrEqual(poolSize === 1 ? ids.length : 1);
      expect(await owner.repository(Invoice).countBy({ paid: 1 })).toBe(ids.length - rejected.length);
    });

    it(`reject no call that a queue has started in a transaction that does not await it, with a pool of ${poolSize}`, async () => {
      const owner = await ownerWith(poolSize);
      const allCheckedOut = deferred();
      let checkedOut = 0;
      const guests: Promise<Invoice>[] = [];
      const hosts = ids.slice(0, poolSize).map((id) =>
        locked(owner, id, () =>
          owner.dataSource.transaction(async (manager) => {
            await manager.update(Invoice, { id }, { paid: 1 });
            if ((checkedOut += 1) === poolSize) allCheckedOut.resolve();
            await allCheckedOut.promise;
            guests.push(owner.repository(Invoice).findOneByOrFail({ id }));
            await pause(100); // all connections are checked out, each by a chain in which a call waits for another one
          }),
        ),
      );
      await Promise.all(hosts);
      expect(await Promise.all(guests)).toHaveLength(poolSize);
    });
  }
});

describeOnEachDialect('A query runner that is released with its transaction open', (start, dialect) => {
  if (dialect === 'sqlite') return; // all share one query runner, which no caller owns

  it('leaves nothing of it in the pool: no lock, no pin, no write that a later commit would apply', async () => {
    await withOwners(start, async (owners) => {
      const [first, second] = [await owners.add({}, { poolSize: 1 }), await owners.add()];
      await seed(first, '1');
      const lease = await owners.hold(first, 'invoice:1');
      for (const begin of [(runner: QueryRunner) => runner.startTransaction(), rawBegin]) {
        await lease.run(async () => {
          const runner = first.dataSource.createQueryRunner();
          await begin(runner);
          await runner.manager.update(Invoice, { id: '1' }, { paid: 77 });
          await runner.release();
          await first.dataSource.transaction((manager) =>
            manager.update(Invoice, { id: '1' }, { status: 'SEEN' }),
          );
        });
        expect(await second.repository(Invoice).findOneByOrFail({ id: '1' })).toMatchObject({
          paid: 0,
          status: 'SEEN',
        });
      }
      await (await owners.takeOver(lease, second)).release();
    });
  });
});

describeOnEachDialect('The one connection that SQLite has', (start, dialect) => {
  if (dialect !== 'sqlite') return;

  it('waits for other processes without blocking the event loop, so that leases are renewed', async () => {
    await withOwners(start, async (owners) => {
      const [writer, waiter] = [await owners.add(), await owners.add()];
      await seed(writer, '1', '2');
      const [written, ticked] = [deferred(), deferred()];
      const held = writer.locks.withLock('invoice:1', () =>
        writer.dataSource.transaction(async (manager) => {
          await manager.update(Invoice, { id: '1' }, { paid: 1 });
          written.resolve();
          await ticked.promise;
        }),
      );
      await written.promise;
      let waits = true;
      const waiting = unfenced('a write that has to wait', () =>
        waiter.repository(Invoice).update({ id: '2' }, { paid: 2 }),
      ).finally(() => (waits = false));
      // Timers fire while it waits; if they did not, the writer could not end, and the wait would be in vain.
      for (let tick = 0; tick < TICKS; tick += 1) await pause(10);
      expect(waits).toBe(true);
      ticked.resolve();
      await Promise.all([held, waiting]);
      expect(
        await writer.repository(Invoice).find({ select: { paid: true }, order: { id: 'ASC' } }),
      ).toMatchObject([{ paid: 1 }, { paid: 2 }]);
    });
  });
});
