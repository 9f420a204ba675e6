import { Test } from '@nestjs/testing';
import type { PoolConnection } from 'mysql2/promise';
import {
  CurrentLease,
  CurrentManager,
  DistributedLockModule,
  Idempotent,
  type Lease,
  Locked,
  LockService,
  IdempotencyService,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';
import {
  drizzleAdapter,
  FencedDatabase,
  kyselyAdapter,
  mysql2Adapter,
  pgAdapter,
  prismaAdapter,
  type TransactionAdapter,
} from 'nestjs-distributed-lock/orm';
import { sqlDatabase } from 'nestjs-distributed-lock/sql';
import { withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';

import { bindLocks } from '../../libs/distributed-lock/test/setup-internals.js';
import { describeOnDatabases } from '../support/databases.js';
import { eventually, until } from '../support/eventually.js';
import { Bank, deposit, gate } from './bank.js';
import { adapterContract, transactions } from './contract.js';
import { driver } from './libraries.js';

adapterContract('the driver', driver, ['postgres', 'mariadb'], [transactions]);

describeOnDatabases(['mariadb'], 'a connection of mysql2', () => {
  const bank = new Bank('mariadb', driver);

  it('cannot end the transaction through its methods', async () => {
    const [{ locks, db, client }, { id, key, balance }] = [await bank.replica(), await bank.account()];
    for (const method of ['beginTransaction', 'commit', 'rollback'] as const) {
      const work = (tx: unknown) => deposit(client, tx, id, 1).then(() => (tx as PoolConnection)[method]());
      await expect(locks.withLock(key, () => db.transaction(work))).rejects.toMatchObject({
        code: 'OUTSIDE_TRANSACTION',
      });
    }
    expect(await balance()).toBe(0);
  });
});

describeOnDatabases(
  ['postgres', 'mariadb'],
  'an import that locks first and passes its lease',
  (_start, _dialect, kind) => {
    const bank = new Bank(kind, driver);

    it.each([{}, { requireLock: false }])(
      'has an independent transaction for each row, inside one with %j',
      async (options) => {
        const [{ locks, db, client }, account, audit] = [
          await bank.replica(),
          await bank.account(),
          await bank.account(),
        ];
        class Books {
          @Locked('account:<id>')
          async book(id: number, tx: unknown, @CurrentLease() _lease?: Lease) {
            await deposit(client, tx, id, 1);
            await db.transaction((own) => deposit(client, own, audit.id, 1), { independent: true });
          }
        }
        const books = new Books();
        bindLocks(books, locks, 'Books');
        const importRows = (fails: boolean) =>
          locks.withLock(account.key, (lease) =>
            db.transaction(async (tx) => {
              for (let row = 0; row < 3; row++) await books.book(account.id, tx, lease);
              if (fails) throw new Error('declined');
            }, options),
          );
        await importRows(false);
        await expect(importRows(true)).rejects.toThrow('declined');
        expect([await account.balance(), await audit.balance()]).toEqual([3, 6]);
      },
    );
  },
);

describeOnDatabases(['postgres'], 'FencedDatabase', () => {
  const bank = new Bank('postgres', driver);
  const fail = () => Promise.reject(new Error('declined'));

  async function setUp(options?: Parameters<Bank['replica']>[0]) {
    const [replica, account] = [await bank.replica(options), await bank.account()];
    const { db, client } = replica;
    const pay = (given?: Parameters<typeof db.transaction>[1]) =>
      db.transaction((tx) => deposit(client, tx, account.id, 1), given);
    return { ...replica, ...account, pay };
  }

  it('needs a held lock that matches its keys', async () => {
    const { locks, key, pay, balance } = await setUp();
    await expect(pay()).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
    await expect(locks.withLock('report', () => pay())).rejects.toThrow('no fence for "report"');
    await locks.withLock('account:0', async () => {
      const released = gate();
      const { late } = await locks.withLock(key, () => ({ late: released.opened.then(() => pay()) }));
      released.open();
      await expect(late).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
    });
    expect(await balance()).toBe(0);
  });

  it('fails when an enclosing lock is stale, but not when it is released', async () => {
    const { locks, db, key, pay, balance } = await setUp();
    const [begun, released] = [gate(), gate()];
    const { unawaited } = await locks.withLock('account:0', async () => {
      const work = () =>
        pay()
          .then(begun.open)
          .then(() => released.opened);
      const call = locks.withLock(key, () => db.transaction(work));
      await begun.opened;
      return { unawaited: call };
    });
    released.open();
    await unawaited;
    const stale = locks.withLock('account:0', async (lease) => {
      await bank.expire(lease);
      await (await bank.replica()).locks.withLock(lease.key, () => undefined);
      await locks.withLock(key, () => pay());
    });
    await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await balance()).toBe(1);
  });

  it('joins nested calls, waits for them, and rolls all back if one fails', async () => {
    const { locks, db, key, pay, balance } = await setUp({ poolSize: 1 });
    await locks.withLock(key, async () => {
      await db.transaction(() => pay().then(() => void pay()));
      await expect(db.transaction(() => pay().then(fail))).rejects.toThrow('declined');
      await expect(
        db.transaction(() => pay().then(() => db.transaction(fail).catch(() => 0))),
      ).rejects.toThrow('declined');
      await expect(db.transaction(() => pay({ isolation: 'SERIALIZABLE' }))).rejects.toThrow(
        'cannot be changed',
      );
    });
    expect(await balance()).toBe(2);
  });

  it('joins no call with a newer lock or idempotency record, which can be independent instead', async () => {
    const { locks, db, idempotency, key, pay, balance } = await setUp();
    const inside = (work: () => Promise<unknown>) => locks.withLock('account:0', () => db.transaction(work));
    await expect(inside(() => locks.withLock(key, () => pay()))).rejects.toMatchObject({
      code: 'LOCK_INSIDE_TRANSACTION',
    });
    await expect(inside(() => idempotency.runOnce(key, {}, () => pay()))).rejects.toMatchObject({
      code: 'OUTSIDE_TRANSACTION',
    });
    await expect(
      inside(() => locks.withLock(key, () => pay({ independent: true })).then(fail)),
    ).rejects.toThrow('declined');
    expect(await balance()).toBe(1);
  });

  it('joins the transaction of a transactional idempotent call', async () => {
    const { locks, idempotency, key, pay, balance } = await setUp();
    const call = locks.withLock(key, () =>
      idempotency.runOnce(key, { transactional: true }, () => pay().then(fail)),
    );
    await expect(call).rejects.toThrow('declined');
    expect(await balance()).toBe(0);
  });

  it('completes a transactional call that outlives the lock of its caller, as an event handler does', async () => {
    const { locks, idempotency, client, id, key, balance } = await setUp();
    const [begun, released] = [gate(), gate()];
    const { handler } = await locks.withLock(key, async () => {
      const call = idempotency.runOnce(key, { transactional: true }, async ({ manager }) => {
        begun.open();
        await released.opened;
        await deposit(client, manager, id, 1);
      });
      await begun.opened;
      return { handler: call };
    });
    released.open();
    await handler;
    expect(await balance()).toBe(1);
  });

  it('rolls back after the statements that wait in the queue of a library', async () => {
    const { client, id, key, balance } = await setUp();
    let queue: Promise<unknown> = Promise.resolve();
    const inTurn = <T>(send: () => Promise<T>) => (queue = queue.then(send, send));
    // As Kysely 0.27: its ROLLBACK bypasses the queue.
    const adapter: TransactionAdapter<unknown> = {
      transaction: (options, work) =>
        client.adapter.transaction(options, (_tx, query) =>
          work(
            (sql: string) => options.guard(() => void inTurn(() => query(sql, []))),
            (sql, parameters) => inTurn(() => query(sql, parameters)),
          ),
        ),
    };
    const { locks, db } = await bank.replica({ adapter });
    const work = (send: unknown) => {
      for (let i = 0; i < 20; i += 1)
        (send as (sql: string) => void)(`UPDATE account SET balance = balance + 1 WHERE id = ${id}`);
      return fail();
    };
    await expect(locks.withLock(key, () => db.transaction(work))).rejects.toThrow('declined');
    await queue;
    expect(await balance()).toBe(0);
  });

  it('commits nothing past the guard after its lock was lost', async () => {
    const { locks, db, id, key, pay, balance } = await setUp();
    const [started, succeeded] = [gate(), gate()];
    let stale!: Lease;
    const work = async (tx: unknown) => {
      started.open();
      await succeeded.opened;
      await Reflect.apply(pg.Client.prototype.query, tx, [`UPDATE account SET balance = 7 WHERE id = ${id}`]);
    };
    const call = locks.withLock(key, (lease) => ((stale = lease), db.transaction(work)));
    await started.opened;
    await bank.expire(stale);
    await expect(stale.extend(60_000)).rejects.toMatchObject({ code: 'LEASE_LOST' });
    await locks.withLock(key, () => pay());
    succeeded.open();
    await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await balance()).toBe(1);
  });

  it('reports a COMMIT that it could not see', async () => {
    const { locks, db, key } = await setUp();
    const pastTheGuard = (tx: unknown) => Reflect.apply(pg.Client.prototype.query, tx, ['COMMIT']);
    const call = locks.withLock(key, () => db.transaction(pastTheGuard));
    await expect(call).rejects.toThrow('ended early');
  });

  it('works with a custom adapter whose transaction is only an id', async () => {
    const { client } = await bank.replica();
    let connection: unknown;
    const adapter: TransactionAdapter<unknown> = {
      transaction: (options, work) =>
        client.adapter.transaction(options, (tx, query) => ((connection = tx), work('tx-1', query))),
    };
    const { locks, db, id, key, balance } = await setUp({ adapter });
    const pay = (tx: unknown) => deposit(client, connection, id, 1).then(() => tx);
    expect([await locks.withLock(key, () => db.transaction(pay)), await balance()]).toEqual(['tx-1', 1]);
  });

  it('keeps the connection when the work releases it', async () => {
    const { locks, db, key, pay, balance } = await setUp();
    await locks.withLock(key, () =>
      db.transaction((tx) => pay().then(() => (tx as pg.PoolClient).release())),
    );
    expect(await balance()).toBe(1);
  });

  it('supplies the transactions of a Nest application with a store URL, which does not boot without it', async () => {
    const { client, id, balance } = await setUp();
    class Fees {
      @Idempotent('fee:<month>', { transactional: true })
      async charge(month: string, @CurrentManager() tx?: unknown): Promise<string> {
        return `${month}: ${await deposit(client, tx, id, 1)}`;
      }
    }
    const provider = {
      provide: FencedDatabase,
      inject: [LockService, IdempotencyService],
      useFactory: (locks: LockService, idempotency: IdempotencyService) =>
        new FencedDatabase({ adapter: client.adapter, database: bank.url, keys: [], locks, idempotency }),
    };
    const compile = (...more: (typeof provider)[]) =>
      Test.createTestingModule({
        imports: [DistributedLockModule.forRoot({ store: bank.url })],
        providers: [Fees, ...more],
      }).compile();
    const [app, without] = [await compile(provider), await compile()];
    bank.afterTest(() =>
      Promise.all([app.close(), without.get(LockService).close(), without.get(IdempotencyService).close()]),
    );
    await expect(without.init()).rejects.toThrow(/Fees.charge.*FencedDatabase/);
    const fees = (await app.init()).get(Fees);
    expect([await fees.charge('may'), await fees.charge('may'), await balance()]).toEqual([
      'may: 0',
      'may: 0',
      1,
    ]);
  });

  it('rejects another owner with the same token', async () => {
    const { locks, key, pay, balance } = await setUp();
    const call = locks.withLock(key, async () => {
      await bank.admin.query(`UPDATE lock_fence SET owner_id = 'another' WHERE key = '${key}'`);
      await pay();
    });
    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await balance()).toBe(0);
  });

  it('fences by a received token', async () => {
    const { locks, key, pay, balance } = await setUp();
    const tokens = { [key]: await locks.withLock(key, ({ token }) => token) };
    await withExpectedLockToken(tokens, () => pay());
    await locks.withLock(key, () => undefined);
    await expect(withExpectedLockToken(tokens, () => pay())).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await balance()).toBe(1);
  });

  it('keeps tenants and namespaces apart', async () => {
    let tenant = 'acme';
    const { locks, key, pay, balance } = await setUp({
      tenant,
      idempotency: undefined,
      service: { namespace: 'billing', tenant: () => tenant },
    });
    await locks.withLock(key, async () => {
      for (const service of [
        { namespace: 'shop', tenant: () => 'acme' },
        { namespace: 'billing', tenant: () => 'other' },
      ])
        await (await bank.replica({ service })).locks.withLock(key, () => undefined);
      await pay();
    });
    tenant = 'other';
    await expect(locks.withLock(key, () => pay())).rejects.toThrow('no fence');
    expect(await balance()).toBe(1);
  });

  it('marks its session, so that a forced release on another replica ends a running statement', async () => {
    const [{ locks, db, client, key, pay, balance }, operator] = [
      await setUp({ clientUrl: `${bank.url}?application_name=billing` }),
      await bank.replica(),
    ];
    const call = locks
      .withLock(key, () =>
        db.transaction((tx) => pay().then(() => client.execute(tx, 'SELECT pg_sleep(600)'))),
      )
      .catch((error: unknown) => error);
    const sleeping =
      "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND application_name LIKE 'billing lock:%'";
    await until('it sleeps', async () => (await bank.admin.query(sleeping)).length === 1);
    const [{ token }] = await bank.admin.query('SELECT max(token)::float8 AS token FROM lock_fence');
    await operator.locks.forceRelease(key, { token, reason: 'hangs' });
    expect(await call).toBeInstanceOf(Error);
    await locks.withLock(key, () => pay());
    expect(await balance()).toBe(1);
  });

  it('appends its mark to the name that the session has now', async () => {
    const { locks, db, client, key } = await setUp();
    await bank.admin.query('CREATE TABLE audit (who text)');
    const audit = () =>
      locks.withLock(key, () =>
        db.transaction(async (tx) => {
          await client.execute(tx, "INSERT INTO audit VALUES (current_setting('application_name'))");
          await client.execute(tx, "SET application_name = 'alice'");
        }),
      );
    await audit();
    await audit(); // the pool returns the connection that was released last
    const names = await bank.admin.query("SELECT who FROM audit WHERE who LIKE 'alice%'");
    await bank.admin.query('DROP TABLE audit');
    expect(names).toEqual([{ who: expect.stringMatching(/^alice lock:\S+$/) }]);
  });

  it('purges old fence rows, and still rejects their stale owners', async () => {
    const { locks, key, pay, balance } = await setUp();
    const lease = await locks.acquire(key);
    await bank.expire(lease);
    const floor = await (await bank.replica()).locks.withLock(key, ({ token }) => token);
    // A floor that was set long ago makes the purge due.
    await bank.admin.query(
      'INSERT INTO lock_fence VALUES ($1, $2, $3, $4) ON CONFLICT (key) DO UPDATE SET token = $3, owner_id = $4',
      [`\\=${lease.storeId}`, lease.storeId, floor, `${floor} 1`],
    );
    const busy = await bank.replica();
    for (let i = 0; i <= 100; i += 1) await busy.locks.withLock('account:0', () => undefined);
    await eventually(async () =>
      expect(await bank.admin.query('SELECT FROM lock_fence WHERE key = $1', [lease.qualifiedKey])).toEqual(
        [],
      ),
    );
    await expect(pay({ leases: [lease] })).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await balance()).toBe(0);
  });

  it('opens only if the adapter sees the table of the fence', async () => {
    await bank.admin.query('CREATE SCHEMA other');
    const inOther = (createTables: boolean) => ({
      database: sqlDatabase(bank.url, { schema: 'other', createTables }),
    });
    await expect(bank.replica(inOther(false))).rejects.toThrow('nestjs-distributed-lock schema');
    const { locks, key, pay, balance } = await setUp(inOther(true));
    await locks.withLock(key, () => pay());
    expect(await balance()).toBe(1);
    await expect(bank.replica({ clientUrl: `${bank.url}?options=-csearch_path%3Dother` })).rejects.toThrow(
      'different schemas for the table lock_fence (public and other)',
    );
  });

  it.each([
    [{ keys: 'account:<id>' }, 'needs keys'],
    [{ adapter: {} }, 'needs an adapter'],
    [{ locks: undefined }, 'needs locks'],
    [{ database: '' }, 'needs database'],
    [{ database: 'sqlite:app.db' }, 'not SQLite'],
    [{ idleLimitMs: 'soon' }, 'idleLimitMs'],
    [{ tenant: 'acme', service: { tenant: () => 'acme' } }, 'both tenant and idempotency'],
    [{ idempotency: new IdempotencyService({ store: memoryIdempotencyStore() }) }, 'their store is memory'],
  ])('rejects bad options (%#)', (options, message) =>
    expect(bank.replica(options as never)).rejects.toThrow(message),
  );

  it('rejects a client that an adapter cannot use, and an unknown isolation level', async () => {
    for (const adapter of [pgAdapter, mysql2Adapter, drizzleAdapter, kyselyAdapter, prismaAdapter])
      expect(() => Reflect.apply(adapter, undefined, [new pg.Client(bank.url)])).toThrow(
        `${adapter.name}() needs`,
      );
    await expect((await setUp()).pay({ isolation: 'Serializable' as never })).rejects.toThrow('Write one of');
  });
});
