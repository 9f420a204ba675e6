// Less common programs whose transaction begins before its locks. resumed-locks.matrix.spec.ts has the usual ones.
import { Column, Entity, PrimaryColumn, type EntityManager } from 'typeorm';

import { Locked } from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';
import { FencedBy, guardDataSource, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { Owners, seed, type Owner, type OwnerOptions } from '../../support/owners.js';

const LONG = { ttlMs: 120_000, waitMs: 20_000 };
/** How long a statement waits for a transaction that has passed its manager to the statement's call. */
const WAIT_MS = 5_000;

@Entity()
@FencedBy('invoice:<invoiceId>')
class Receipt {
  @PrimaryColumn({ type: 'varchar' })
  id!: string;

  @Column({ type: 'varchar', unique: true })
  invoiceId!: string;

  @Column({ type: 'int' })
  amount!: number;

  @LockTokenColumn()
  lockToken!: number;
}

describeOnDatabases(['postgres'], 'A transaction that retains its locks', (start) => {
  let owners: Owners;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Invoice, InvoiceLine, Label, Receipt]);
  });
  beforeEach(() => void jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined));
  afterAll(() => owners.stop());

  async function invoices(owner: Owner, count: number): Promise<string[]> {
    const ids = Array.from({ length: count }, () => `${++lastId}`);
    await seed(owner, ...ids);
    return ids;
  }
  async function setUp(options: OwnerOptions = {}) {
    const owner = await owners.add(options);
    const [id] = (await invoices(owner, 1)) as [string];
    const locked = <T>(work: () => Promise<T>, transaction?: EntityManager) =>
      owner.locks.withLock(`invoice:${id}`, { ...LONG, transaction }, work);
    return { owner, id, locked, db: owner.dataSource.manager };
  }
  const paid = async (manager: EntityManager, id: string) =>
    (await manager.findOneByOrFail(Invoice, { id })).paid;
  const pay = (manager: EntityManager, id: string) => manager.update(Invoice, { id }, { paid: 1 });
  const outcomeOf = (call: Promise<unknown>) => call.then(() => 'ok').catch(({ code }) => code);

  describe('and writes row by row under many keys', () => {
    async function withMany() {
      const owner = await owners.add();
      const ids = await invoices(owner, 10);
      const keys = ids.map((id) => `invoice:${id}`);
      async function payEach(manager: EntityManager) {
        const outcomes = new Set<unknown>();
        await owner.locks.withLock(keys, { ...LONG, transaction: manager }, async () => {
          for (const id of ids) outcomes.add(await outcomeOf(pay(manager, id)));
        });
        return [...outcomes];
      }
      return { owner, ids, keys, payEach, db: owner.dataSource.manager };
    }

    it('holds all of them until COMMIT, and resumes them', async () => {
      const [{ db, ids, keys, payEach }, rival] = [await withMany(), await owners.add()];
      await db.transaction('READ COMMITTED', async (manager) => {
        expect([await payEach(manager), await payEach(manager)]).toEqual([['ok'], ['ok']]);
        for (const key of keys) expect(await rival.locks.tryAcquire(key)).toBeNull();
      });
      expect(await Promise.all(ids.map((id) => paid(db, id)))).toEqual(ids.map(() => 1));
    });

    it('has each write rejected if its snapshot is older than the locks', async () => {
      const { db, payEach } = await withMany();
      await db.transaction('REPEATABLE READ', async (manager) => {
        await manager.count(Label);
        expect(await payEach(manager)).toEqual(['LOCK_INSIDE_TRANSACTION']);
      });
    });
  });

  it('may begin in one locked method, and call another', async () => {
    const locks = LockTesting.install();
    const { dataSource } = await owners.add({ plain: true });
    const [id] = (await invoices(await owners.add(), 1)) as [string];
    guardDataSource(dataSource, locks);
    class Billing {
      @Locked('customer:<0>', LONG)
      async close(_customer: string) {
        await dataSource.transaction('READ COMMITTED', (manager) => this.pay(id, manager));
      }

      @Locked('invoice:<0>', LONG)
      async pay(invoice: string, manager: EntityManager) {
        await pay(manager, invoice);
      }
    }
    await new Billing().close('ann').finally(() => LockTesting.uninstall());
    expect(await paid(dataSource.manager, id)).toBe(1);
  });

  it('does not delay the statements of its call on another DataSource', async () => {
    const { owner, id, locked, db } = await setUp();
    const { dataSource: reports } = await owners.add({ plain: true });
    guardDataSource(reports, owner.locks);
    await db.transaction('READ COMMITTED', async (manager) => {
      await locked(() => manager.insert(Label, { name: id }));
      expect(await locked(() => reports.manager.countBy(Label, { name: id }), manager)).toBe(0);
    });
  });

  describe('and is bypassed by a call that has passed its manager', () => {
    /** Advances the clock once `statement` has begun to wait. */
    async function afterWait<T>(clock: ManualClock, statement: () => Promise<T>): Promise<T> {
      const armed = clock.armed;
      const result = statement();
      await until('the statement waits', () => clock.armed > armed);
      await clock.advance(WAIT_MS);
      return result;
    }

    it('rejects a read of its uncommitted writes, also if they are unfenced', async () => {
      const clock = new ManualClock();
      const { id, locked, db } = await setUp({ clock });
      const labels = () => outcomeOf(db.countBy(Label, { name: id }));
      await db.transaction('READ COMMITTED', async (manager) => {
        await locked(() => manager.insert(Label, { name: id }));
        expect(await locked(() => afterWait(clock, labels), manager)).toBe('OUTSIDE_TRANSACTION');
      });
    });

    it('rejects a write, also if it has only checked the fence of an unchanged row', async () => {
      const clock = new ManualClock();
      const { id, locked, db } = await setUp({ clock });
      await db.transaction('READ COMMITTED', async (manager) => {
        await locked(async () => manager.save(await manager.findOneByOrFail(Invoice, { id })));
        expect(await locked(() => afterWait(clock, () => outcomeOf(pay(db, id))), manager)).toBe(
          'OUTSIDE_TRANSACTION',
        );
      });
      expect(await paid(db, id)).toBe(0);
    });
  });

  describe('and commits while a listener has resumed its lock with its manager', () => {
    type Work = (manager: EntityManager, id: string) => Promise<unknown>;

    /** The listener calls `committed()` after its first read. Resolves with the listener's outcome. */
    async function listenerAfter(
      write: Work,
      listen: (db: EntityManager, id: string, committed: () => Promise<void>) => Promise<unknown>,
    ) {
      const { id, locked, db } = await setUp();
      const [hasRead, hasCommitted] = [deferred(), deferred()];
      let listener!: Promise<unknown>;
      await db.transaction('READ COMMITTED', async (manager) => {
        await locked(() => write(manager, id));
        listener = outcomeOf(
          locked(() => listen(db, id, () => (hasRead.resolve(), hasCommitted.promise)), manager),
        );
        await hasRead.promise;
      });
      hasCommitted.resolve();
      return listener;
    }

    it.each([
      ['READ COMMITTED', 'ok'],
      ['REPEATABLE READ', 'OUTSIDE_TRANSACTION'],
    ] as const)('lets it read the new row only from a newer snapshot: %s', async (isolation, expected) => {
      const outcome = await listenerAfter(pay, (db, id, committed) =>
        db.transaction(isolation, async (own) => {
          await own.count(Label);
          await committed();
          await paid(own, id);
        }),
      );
      expect(outcome).toBe(expected);
    });
  });
});
