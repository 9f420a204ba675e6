import { once } from 'node:events';
import { createServer, get, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import {
  Column,
  Entity,
  MoreThanOrEqual,
  PrimaryColumn,
  type EntityManager,
  type QueryRunner,
} from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { FencedBy, fencedTransaction, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { Label } from '../../../support/invoices.js';
import { elsewhere, Owners, type Owner } from '../../../support/owners.js';

type Code = { code: string };
const EUR: Code = { code: 'EUR' };
const asCode = (from: (code: string) => Code) => ({ from, to: (value?: Code) => value?.code });

@Entity()
@FencedBy('wallet:<shop>:<id>')
class Wallet {
  @PrimaryColumn({ type: 'varchar', length: 20 }) shop!: string;
  @PrimaryColumn({ type: 'int' }) id!: number;
  @Column({ type: 'int', default: 0 }) balance!: number;
  @Column({ type: 'varchar', default: 'EUR', transformer: asCode(() => EUR) }) currency!: Code;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('wallet:<shop>:<walletId>')
class Voucher {
  @PrimaryColumn({ type: 'varchar', length: 20, transformer: asCode((code) => ({ code })) }) id!: Code;
  @Column({ type: 'varchar', length: 20 }) shop!: string;
  @Column({ type: 'int' }) walletId!: number;
  @Column({ type: 'int', default: 0 }) uses!: number;
  @LockTokenColumn() lockToken!: number;
}

const LONG = { ttlMs: 120_000, waitMs: 20_000 };
const STALE_READ = /read before its lock/;

describeOnEachDialect('An application', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;
  let other: Owner;
  let db: EntityManager;
  let lastShop = 0;
  let shop: string;

  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    owners = await Owners.on(await start(), [Wallet, Voucher, Label]);
    [owner, other] = [await owners.add({ readBeforeLock: 'refuse' }), await owners.add()];
    db = owner.dataSource.manager;
  });
  beforeEach(async () => {
    shop = `s${++lastShop}`;
    await db.insert(Wallet, [row(1), row(2)]);
  });
  afterAll(() => owners.stop());

  const row = (id = 1) => ({ shop, id });
  const key = (id = 1) => `wallet:${shop}:${id}`;
  const load = (manager = db) => manager.findOneByOrFail(Wallet, row());
  const credit = (manager = db, id = 1, amount = 1) => manager.increment(Wallet, row(id), 'balance', amount);
  const locked = <T>(work: (lease: Lease) => Promise<T>, { locks } = owner) =>
    locks.withLock(key(), LONG, work);
  const lockedIn = <T>(transaction: EntityManager, work: (lease: Lease) => Promise<T>, { locks } = owner) =>
    locks.withLock(key(), { ...LONG, transaction }, work);
  const balances = async () =>
    (await other.repository(Wallet).find({ where: { shop }, order: { id: 'ASC' } })).map(
      ({ balance }) => balance,
    );
  const labels = () => other.repository(Label).countBy({ name: shop });
  const isHeld = async () => (await other.locks.show(key())).holder !== null;

  it('may read again and save a copy whose transformer returns a shared object', async () => {
    await load();
    await locked(async () => db.save(Wallet, { ...((await load()) as object), balance: 5 }));
    expect(await balances()).toEqual([5, 0]);
  });

  it('has its rows recognised by a transformed primary key', async () => {
    const id = { code: shop };
    await db.transaction(async (manager) => {
      await manager.insert(Voucher, { id, shop, walletId: 1 });
      await manager.increment(Voucher, { shop }, 'uses', 1);
    });
    const { uses } = await db.findOneByOrFail(Voucher, { shop });
    expect(uses).toBe(1);
    await expect(locked(() => db.update(Voucher, { id }, { uses: uses + 1 }))).rejects.toThrow(STALE_READ);
  });

  it('cannot hide a stale read behind a check for sufficient funds', async () => {
    const { balance } = await load();
    const criteria = { ...row(), balance: MoreThanOrEqual(0) };
    await expect(locked(() => db.update(Wallet, criteria, { balance: balance - 1 }))).rejects.toThrow(
      STALE_READ,
    );
  });

  it('has a stale read rejected after its HTTP client has disconnected', async () => {
    let finish!: (outcome: unknown) => void;
    const outcome = new Promise((resolve) => (finish = resolve));
    const handle = async (response: ServerResponse) => {
      const { balance } = await load();
      client.destroy();
      await once(response, 'close');
      await locked(() => db.update(Wallet, row(), { balance: balance + 1 }));
    };
    const server = createServer((_request, response) => void handle(response).then(finish, finish));
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const client = get(`http://127.0.0.1:${(server.address() as AddressInfo).port}`).on(
      'error',
      () => undefined,
    );
    expect(String(await outcome.finally(() => server.close()))).toMatch(STALE_READ);
  });

  it('needs a lock for a row whose insert was undone by a savepoint in SQL', async () => {
    await db.transaction(async (manager) => {
      await manager.insert(Wallet, row(3));
      await manager.query('SAVEPOINT attempt');
      await manager.insert(Wallet, row(4));
      await manager.query('ROLLBACK TO SAVEPOINT attempt');
      await credit(manager, 3);
      await expect(credit(manager, 4)).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    });
    expect(await balances()).toEqual([0, 0, 1]);
  });

  it.each([
    ['completes', 'has expired', [-1, 1]],
    ['cannot complete', 'has a new owner', [-1, 0]],
  ])('%s a split transfer if the second lock %s', async (_verb, fate, expected) => {
    const transfer = owner.locks.withLock([key(1), key(2)], LONG, async ({ each }) => {
      await credit(db, 1, -1);
      for (const lease of each) lease.lose('expired');
      if (fate === 'has a new owner') await (await owners.takeOver(each[1] as Lease, other)).release();
      await db.save(Wallet, { ...row(2), balance: 1 });
    });
    await expect(transfer).rejects.toMatchObject({ outcome: 'unknown' });
    expect(await balances()).toEqual(expected);
  });

  it.each([
    ['has expired', [-1, 1]],
    ['has a new owner', [-1, 0]],
  ])('leaves a split transfer under nested locks to the fence if the second %s', async (fate, expected) => {
    const transfer = locked(() =>
      owner.locks.withLock(key(2), LONG, async (lease) => {
        await credit(db, 1, -1);
        lease.lose('expired');
        if (fate === 'has a new owner') await (await owners.takeOver(lease, other)).release();
        await credit(db, 2);
      }),
    );
    await expect(transfer).rejects.toMatchObject({ outcome: 'unknown' });
    expect(await balances()).toEqual(expected);
  });

  it('has a stale read rejected before a split transfer, and reported in the middle of it', async () => {
    const { balance } = await load();
    const steps = [() => db.update(Wallet, row(), { balance: balance + 1 }), () => credit(db, 2, -1)];
    const transfer = () =>
      owner.locks.withLock([key(1), key(2)], LONG, async () => {
        for (const step of steps) await step();
      });
    await expect(transfer()).rejects.toThrow(STALE_READ);
    steps.reverse();
    await transfer();
    expect(await balances()).toEqual([1, -1]);
    expect(owner.events).toContainEqual(expect.objectContaining({ kind: 'stale-read' }));
  });

  it('is guarded again after destroy() and initialize()', async () => {
    const again = await owners.add({}, { synchronize: true });
    const { dataSource } = again;
    const { manager } = dataSource;
    const stale = await owners.hold(again, key());
    for (const balance of [1, 2]) {
      await dataSource.destroy();
      const initializing = dataSource.initialize();
      await expect(manager.query('UPDATE wallet SET balance = 99')).rejects.toThrow(/initialize\(\)/);
      await initializing;
      await stale.run(() =>
        fencedTransaction((inner) => inner.save(Wallet, { ...row(), balance }), { manager }),
      );
    }
    await manager.save(Label, { name: shop });
    await expect(credit(manager)).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    await (await owners.takeOver(stale, other)).release();
    await expect(stale.run(() => credit(manager))).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect([await balances(), await labels()]).toEqual([[2, 0], 1]);
  });

  if (dialect === 'sqlite') return; // the rest needs several connections

  it('commits nothing when one of several concurrent calls fails their transaction', async () => {
    let calls: Promise<unknown>[] = [];
    const failing = db.transaction((manager) => {
      calls = [
        lockedIn(manager, () => credit(manager).then(() => Promise.reject(new Error('declined')))),
        lockedIn(manager, () => credit(manager)),
        lockedIn(manager, () => credit(manager)),
      ];
      return Promise.all(calls);
    });
    await expect(failing).rejects.toThrow('declined');
    await Promise.allSettled(calls);
    expect([await balances(), await isHeld()]).toEqual([[0, 0], false]);
  });

  it('may use its query runner again after a rollback', async () => {
    const runner = owner.dataSource.createQueryRunner();
    await locked(async () => {
      await runner.startTransaction();
      await credit(runner.manager);
      await runner.rollbackTransaction();
      await credit(runner.manager, 1, 5);
    }).finally(() => runner.release());
    expect(await balances()).toEqual([5, 0]);
  });

  it.each(['between', 'in'])(
    'has a read %s calls of one transaction rejected once another call has run',
    async (where) => {
      await db.transaction(async (manager) => {
        await locked(() => credit(manager));
        const read = () => (where === 'in' ? lockedIn(manager, () => load(manager)) : load(manager));
        const add = (wallet: Wallet) =>
          lockedIn(manager, () => manager.save(Object.assign(wallet, { balance: wallet.balance + 10 })));
        await add(await read());
        const early = await read();
        await lockedIn(manager, () => credit(manager));
        await expect(add(early)).rejects.toThrow(STALE_READ);
      });
      expect(await balances()).toEqual([12, 0]);
    },
  );

  const begin = async () => {
    const runner = owner.dataSource.createQueryRunner();
    await runner.connect();
    await runner.startTransaction('READ COMMITTED');
    return runner;
  };

  it('commits nothing of a call that still waited for its lock at ROLLBACK', async () => {
    const runner = await begin();
    const blocking = await elsewhere(() => owners.hold(other, key()));
    const waiting = lockedIn(runner.manager, () => credit(runner.manager));
    await runner.rollbackTransaction();
    await blocking.release();
    await expect(waiting.finally(() => runner.release())).rejects.toMatchObject({
      code: 'OUTSIDE_TRANSACTION',
    });
    expect(await balances()).toEqual([0, 0]);
  });

  it('resumes the lock in a transaction that a helper began', async () => {
    const addTwice = async ({ manager }: QueryRunner) => {
      const add = async () => manager.update(Wallet, row(), { balance: (await load(manager)).balance + 1 });
      await lockedIn(manager, add);
      await lockedIn(manager, add);
    };
    await Promise.all(
      [1, 2, 3].map(async () => {
        const runner = await begin();
        await addTwice(runner);
        await runner.commitTransaction();
        await runner.release();
      }),
    );
    expect([await balances(), await isHeld()]).toEqual([[6, 0], false]);
  });

  it.each([1, 2])(
    'resumes the lock with acquire() of %d keys, and retains it after release()',
    async (count) => {
      await db.transaction(async (manager) => {
        await locked((lease) => owner.locks.withLock(key(), { lease }, () => credit(manager)));
        const lease = await owner.locks.acquire(count === 1 ? key() : [key(), 'report'], {
          waitMs: 0,
          transaction: manager,
        });
        await lease.run<unknown>(() => (count === 1 ? credit(manager) : load(manager)));
        expect(await owner.locks.tryAcquire(key())).toBeNull();
        expect([await lease.release(), await lease.release(), await isHeld()]).toEqual([
          'released',
          'released',
          true,
        ]);
        await lockedIn(manager, (own) => owner.locks.withLock(key(), { lease: own }, () => load(manager)));
      });
      expect([await balances(), await isHeld()]).toEqual([[count === 1 ? 2 : 1, 0], false]);
    },
  );

  it('gets the lock of a forgotten transaction back at maxHoldMs', async () => {
    const runner = owner.dataSource.createQueryRunner();
    await runner.startTransaction();
    (await locked((lease) => credit(runner.manager).then(() => lease))).lose('max-hold');
    await elsewhere(() => locked(() => credit(db, 1, 5)));
    await expect(runner.commitTransaction()).rejects.toMatchObject({ code: 'LEASE_LOST' });
    await runner.release();
    expect(await balances()).toEqual([5, 0]);
  });

  it.each([
    [60_000, 'committed', 1],
    [0, 'rejected', 0],
  ])(
    'that shuts down with %d ms of grace has a retaining transaction %s',
    async (graceMs, outcome, count) => {
      const closing = await owners.add();
      let closed!: Promise<void>;
      const transaction = closing.dataSource.transaction(async (manager) => {
        await locked(() => manager.insert(Label, { name: shop }), closing);
        closed = elsewhere(() => closing.locks.runtime.lifecycle.close(graceMs));
        await (graceMs === 0 ? closed : lockedIn(manager, () => credit(manager), closing));
      });
      expect(
        await transaction.then(
          () => 'committed',
          () => 'rejected',
        ),
      ).toBe(outcome);
      await closed;
      expect([await labels(), await isHeld()]).toEqual([count, false]);
    },
  );

  if (dialect !== 'postgres') return;

  const pay = async (manager: EntityManager) => {
    await manager.save(Wallet, { ...row(), balance: (await load(manager)).balance + 1 });
    return manager.queryRunner as QueryRunner;
  };
  const payAndCommit = async (runner: QueryRunner) => {
    await locked(() => pay(runner.manager));
    await runner.commitTransaction();
    await runner.release();
  };

  it.each(['by hand', 'outside the lock', 'inside the lock'])(
    'frees the transactions that a worker loop began %s',
    async (how) => {
      const runners: WeakRef<QueryRunner>[] = [];
      for (let round = 0; round < 30; round += 1) {
        await load();
        let runner = owner.dataSource.createQueryRunner();
        if (how === 'inside the lock') runner = await locked(() => db.transaction(pay));
        else if (how === 'outside the lock')
          runner = await db.transaction((manager) => locked(() => pay(manager)));
        else {
          await runner.connect();
          await runner.startTransaction();
          await payAndCommit(runner);
        }
        runners.push(new WeakRef(runner));
      }
      setFlagsFromString('--expose-gc');
      (runInNewContext('gc') as () => void)();
      // Some query runners survive garbage collection, because the stale-read tracking still refers to those of the
      // last rounds.
      expect(runners.filter((runner) => runner.deref()).length).toBeLessThan(20);
    },
  );

  it('keeps working in observing mode while the fence table is locked, and piles up no sessions', async () => {
    const observer = await owners.add({ mode: 'observe', idleLimitMs: 1_000 });
    const { manager } = observer.dataSource;
    await locked(() => credit(manager), observer);
    await db.transaction(async (migration) => {
      await migration.query('LOCK TABLE lock_fence');
      await elsewhere(() =>
        observer.locks.withLock(key(), { ttlMs: 2_400 }, () => credit(manager).then(() => credit(manager))),
      );
      const waiting =
        "SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()";
      // At most two sessions may be blocked: the first fence raise and the first fence read, which discover that the
      // table is locked. A session that raises several fences at once may wait too, but gives up by itself, hence
      // `eventually`.
      await eventually(async () =>
        expect((await db.query<unknown[]>(waiting)).length).toBeLessThanOrEqual(2),
      );
    });
    expect(await balances()).toEqual([3, 0]);
  });

  it('may wait for a second connection in observing mode', async () => {
    const { dataSource, events } = await owners.add({ mode: 'observe' }, { poolSize: 1 });
    let unawaited!: Promise<unknown>;
    await dataSource.transaction(async () => {
      unawaited = dataSource.manager.insert(Label, { name: shop }).catch(() => undefined);
      await eventually(() =>
        expect(events).toMatchObject([{ type: 'guard-violation', kind: 'transaction' }]),
      );
    });
    await unawaited;
    expect(await labels()).toBe(1);
  });

  it('may prepare a transaction in observing mode', async () => {
    const observer = await owners.add({ mode: 'observe' });
    // No prepared transaction is left behind: outside a transaction, PostgreSQL only warns about this statement.
    await locked(() => observer.dataSource.query("PREPARE TRANSACTION 'payment'"), observer);
    expect(observer.events).toContainEqual(expect.objectContaining({ type: 'guard-violation' }));
  });
});
