/* `@Transactional()` of nestjs-cls with FencedTransactionalAdapter, in a Nest application on each library. */
import { Global, Inject, Injectable, Module } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  ClsPluginTransactional,
  getTransactionHostToken,
  getTransactionToken,
  Propagation,
  Transactional,
  TransactionHost,
} from '@nestjs-cls/transactional';
import { ClsModule } from 'nestjs-cls';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  type Lease,
  Locked,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import {
  FencedDatabase,
  FencedTransactionalAdapter,
  type FencedTransactionalOptions,
  removeWriteTriggerSql,
} from 'nestjs-distributed-lock/orm';

import { describeOnDatabases } from '../support/databases.js';
import { Bank, deposit, gate } from './bank.js';
import { type Client, driver, drizzle, kysely, type Library, prisma } from './libraries.js';
import { install, outcomeOf } from './write-trigger/outcome.js';
import { rejectionOf } from './rejections.js';

type Adapter = FencedTransactionalAdapter<unknown>;
type Work = () => Promise<unknown>;

const MAIN_CLIENT = { name: 'the main client' };
const FAILURE = new Error('a later step fails');
const fail = (): Promise<never> => Promise.reject(FAILURE);

@Injectable()
class Accounts {
  constructor(
    @Inject(TransactionHost) private readonly host: TransactionHost<Adapter>,
    @Inject('client') private readonly client: Client,
  ) {}

  /** A repository method: it has no `tx` parameter. */
  add(id: number, amount: number): Promise<number> {
    return deposit(this.client, this.host.tx, id, amount);
  }

  @Locked('account:<id>')
  @Transactional()
  async lockFirst(id: number, then?: Work): Promise<void> {
    await this.add(id, 1);
    await then?.();
  }

  @Transactional<Adapter>({ isolationLevel: 'READ COMMITTED' })
  @Locked('account:<0>')
  async transactionFirst(id: number, then?: Work): Promise<void> {
    await this.add(id, 1);
    await then?.();
  }

  @Locked('account:<id>')
  async locked(id: number): Promise<void> {
    await this.add(id, 1);
  }

  @Idempotent('credit:<id>', { onCrash: 'rerun' }) // MikroORM cannot tell whether a rolled-back call has written.
  async credit(id: number): Promise<string> {
    await this.add(id, 100);
    return 'credited';
  }

  @Idempotent('fee:<id>', { transactional: true, fingerprint: false })
  @Locked('account:<id>')
  async fee(id: number, then?: Work): Promise<void> {
    await this.add(id, -5);
    await then?.();
  }

  @Idempotent('charge:<id>', { transactional: true, fingerprint: false })
  async unlocked(id: number, then?: Work): Promise<void> {
    await this.add(id, 1);
    await then?.();
  }
}

async function startApplication(bank: Bank, library: Library, databaseToken = 'db') {
  await bank.replica(); // creates the tables
  const store = memoryStore();
  const client = await library(bank.url, bank.kind, 6);
  bank.afterTest(() => client.close());
  const database = (provide: string, more: (idempotency: IdempotencyService) => object) => ({
    provide,
    inject: [LockService, IdempotencyService],
    useFactory: (locks: LockService, idempotency: IdempotencyService) =>
      new FencedDatabase({
        adapter: client.adapter,
        database: bank.url,
        keys: [],
        locks,
        ...more(idempotency),
      }),
  });

  @Global()
  @Module({
    providers: [
      { provide: 'client', useValue: client },
      { provide: 'main', useValue: MAIN_CLIENT },
      database('db', (idempotency) => ({
        keys: ['account:<id>'],
        unguardedKeys: ['account:<id>'],
        idempotency,
      })),
      database('archive', () => ({})),
    ],
    exports: ['client', 'main', 'db', 'archive'],
  })
  class DatabaseModule {}

  const adapter = (token: string) =>
    new FencedTransactionalAdapter({ databaseToken: token, clientToken: 'main' });
  const plugins = [
    new ClsPluginTransactional({ adapter: adapter('archive'), connectionName: 'archive' }),
    new ClsPluginTransactional({ adapter: adapter(databaseToken), enableTransactionProxy: true }),
  ];
  const warnings: string[] = [];
  const warn = (message: string): number => warnings.push(message);
  const module = await Test.createTestingModule({
    imports: [
      DistributedLockModule.forRoot({
        store: () => store,
        defaults: { ttlMs: 120_000, waitMs: 60_000 },
        idempotency: { store: bank.url },
      }),
      DatabaseModule,
      ClsModule.forRoot({ plugins }),
    ],
    providers: [Accounts],
  })
    .setLogger({ log: () => undefined, warn, error: warn })
    .compile();
  bank.afterTest(() => module.close().catch(() => undefined)); // after a failed boot, it throws that error again
  await module.init();
  return {
    store,
    client,
    warnings,
    accounts: module.get(Accounts),
    locks: module.get(LockService),
    db: module.get<FencedDatabase<unknown>>('db'),
    host: module.get<TransactionHost<Adapter>>(TransactionHost),
    proxy: module.get<unknown>(getTransactionToken()),
    archiveHost: module.get<TransactionHost<Adapter>>(getTransactionHostToken('archive')),
  };
}

const READ_COMMITTED: FencedTransactionalOptions = { isolationLevel: 'READ COMMITTED' };

for (const [name, library] of Object.entries({
  'the driver': driver,
  Kysely: kysely,
  Drizzle: drizzle,
  Prisma: prisma,
}))
  describeOnDatabases(['postgres', 'mariadb'], `@Transactional() with ${name}`, (_start, dialect, kind) => {
    const bank = new Bank(kind, library);
    let app: Awaited<ReturnType<typeof startApplication>>;
    beforeEach(async () => void (app = await startApplication(bank, library)));

    it.each(['lockFirst', 'transactionFirst'] as const)('loses no concurrent deposit: %s', async (order) => {
      const { id, key, balance } = await bank.account();
      await Promise.all(Array.from({ length: 5 }, () => app.accounts[order](id)));
      expect(await balance()).toBe(5);
      expect(app.locks.runtime.leases.filter((lease) => lease.key === key)).toEqual([]);
      expect(app.warnings.filter((text) => text.includes('[TRANSACTION_UNPROTECTED]'))).toEqual([]);
    });

    it.each(['lockFirst', 'transactionFirst'] as const)(
      'does not commit after the lock is lost: %s',
      async (order) => {
        const { id, balance } = await bank.account();
        const lose = async () => app.locks.runtime.leases.forEach((lease) => lease.lose('expired'));
        await expect(app.accounts[order](id, lose)).rejects.toMatchObject({ code: 'LEASE_LOST' });
        expect(await balance()).toBe(0);
      },
    );

    it('passes the write trigger only under the lock', async () => {
      await install(bank, 'account', { key: 'account:<id>' });
      bank.afterTest(async () => {
        for (const sql of removeWriteTriggerSql(dialect, 'account')) await bank.admin.query(sql);
      });
      const { id, balance } = await bank.account();
      await app.accounts.lockFirst(id);
      await app.accounts.transactionFirst(id);
      await app.accounts.fee(id);
      await app.host.withTransaction(READ_COMMITTED, async () => {
        const undone = app.host.withTransaction(Propagation.Nested, () => app.accounts.locked(id).then(fail));
        await expect(undone).rejects.toBe(FAILURE);
        await app.accounts.locked(id);
      });
      expect(await outcomeOf(app.accounts.unlocked(id))).toBe('rejected');
      expect(await balance()).toBe(1 + 1 - 5 + 1);
    });

    it('rejects a stale owner', async () => {
      const { id, key, balance } = await bank.account();
      const call = app.locks.withLock(key, async ({ qualifiedKey, ownerId }) => {
        await app.store.release({ key: qualifiedKey, ownerId, keepForMs: 0 }, 5_000);
        const successor = new LockService({ stores: { default: app.store } });
        const fence = new FencedDatabase({
          adapter: app.client.adapter,
          database: bank.url,
          keys: ['account:<id>'],
          unguardedKeys: ['account:<id>'],
          locks: successor,
        });
        bank.afterTest(() => fence.close());
        await (await successor.acquire(key)).release();
        await app.host.withTransaction(() => app.accounts.add(id, 1));
      });
      await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await balance()).toBe(0);
    });

    it('retains an inner lock until COMMIT, and resumes it for a second call', async () => {
      const { id, key, balance } = await bank.account();
      const heldKeys = () => app.locks.runtime.leases.map((lease) => lease.key);
      await app.host.withTransaction(READ_COMMITTED, async () => {
        await app.accounts.locked(id);
        expect(heldKeys()).toEqual([key]);
        await app.accounts.locked(id);
      });
      expect([await balance(), heldKeys()]).toEqual([2, []]);
    });

    it('runs an inner idempotent call again after a rollback, and replays it after COMMIT', async () => {
      const { id, balance } = await bank.account();
      await expect(app.host.withTransaction(() => app.accounts.credit(id).then(fail))).rejects.toBe(FAILURE);
      expect(await balance()).toBe(0);
      for (let call = 0; call < 2; call += 1)
        expect(await app.host.withTransaction(() => app.accounts.credit(id))).toBe('credited');
      expect(await balance()).toBe(100);
      expect(app.warnings.filter((text) => text.includes('[TRANSACTION_UNPROTECTED]'))).toEqual([]);
    });

    it('runs an inner idempotent call again after its savepoint was rolled back', async () => {
      const { id, balance } = await bank.account();
      await app.host.withTransaction(async () => {
        const nested = app.host.withTransaction(Propagation.Nested, () => app.accounts.credit(id).then(fail));
        await expect(nested).rejects.toBe(FAILURE);
      });
      expect(await balance()).toBe(0);
      await app.host.withTransaction(() => app.accounts.credit(id));
      expect(await balance()).toBe(100);
    });

    it.each(['lockFirst', 'transactionFirst', 'unlocked'] as const)(
      'rejects the write of a branch that outlives a rollback: %s',
      async (order) => {
        const { id, balance } = await bank.account();
        const rolledBack = gate();
        let branch!: Promise<unknown>;
        const work = () => {
          branch = rolledBack.opened.then(() => app.accounts.add(id, 10));
          return Promise.all([branch, fail()]);
        };
        await expect(app.accounts[order](id, work)).rejects.toBe(FAILURE);
        rolledBack.open();
        await expect(branch).rejects.toThrow(/fenced transaction has failed|Failed query/);
        expect(await balance()).toBe(0);
      },
    );

    // A branch of `Promise.all()` may begin a new transaction after the enclosing one has rolled back. The library
    // cannot tell that from deliberately separate work, such as an audit entry. So it rejects the new transaction only
    // if the branch runs under a lock that has ended.
    it.each([
      ['lockFirst', 'LOCK_NOT_HELD', 0],
      ['fee', 'LOCK_NOT_HELD', 0],
      ['unlocked', 'committed', 10],
    ] as const)('ends a new transaction of such a branch of %s as %s', async (method, outcome, left) => {
      const { id, balance } = await bank.account();
      const rolledBack = gate();
      let branch!: Promise<unknown>;
      const work = () => {
        branch = rolledBack.opened.then(() => app.host.withTransaction(() => app.accounts.add(id, 10)));
        return Promise.all([branch, fail()]);
      };
      await expect(app.accounts[method](id, work)).rejects.toBe(FAILURE);
      rolledBack.open();
      const ended = await branch.then(
        () => 'committed',
        (error: { code: string }) => error.code,
      );
      expect([ended, await balance()]).toEqual([outcome, left]);
    });

    it('gives the main client to such a branch if it holds no lock, as nestjs-cls does', async () => {
      const rolledBack = gate();
      let branch!: Promise<unknown>;
      const work = () => Promise.all([(branch = rolledBack.opened.then(() => app.host.tx)), fail()]);
      await expect(app.host.withTransaction(work)).rejects.toBe(FAILURE);
      rolledBack.open();
      expect(await branch).toBe(MAIN_CLIENT);
    });

    describe('a listener of a locked method', () => {
      const heldKeys = () => app.locks.runtime.leases.map((lease) => lease.key);
      const receipt = (id: number, before?: Work) =>
        app.host.withTransaction(READ_COMMITTED, async () => {
          await before?.();
          await app.accounts.add(id, 1);
        });

      it('runs an ordinary transaction after the release', async () => {
        const { id, key, balance } = await bank.account();
        const released = gate();
        const [listener] = await app.locks.withLock(key, () => [released.opened.then(() => receipt(id))]);
        await app.locks.withLock(key, () => (released.open(), listener));
        expect(await balance()).toBe(1);
      });

      it.each([
        ['commits', () => Promise.resolve(), 1],
        ['rolls back', fail, 0],
      ])('retains the lock until its open transaction %s', async (_, then, left) => {
        const { id, key, balance } = await bank.account();
        const returned = gate();
        const [listener] = await app.locks.withLock(key, () => [
          receipt(id, () => returned.opened.then(then)),
        ]);
        const held = heldKeys();
        returned.open();
        await Promise.allSettled([listener]);
        expect([held, heldKeys(), await balance()]).toEqual([[key], [], left]);
      });

      it('rolls back if the retained lock is lost', async () => {
        const { id, key, balance } = await bank.account();
        const lost = gate();
        const [listener] = await app.locks.withLock(key, () => [receipt(id, () => lost.opened)]);
        for (const lease of app.locks.runtime.leases) lease.lose('expired');
        lost.open();
        await expect(listener).rejects.toMatchObject({ code: 'LEASE_LOST' });
        expect(await balance()).toBe(0);
      });

      it('commits after an explicit release', async () => {
        const { id, key, balance } = await bank.account();
        const [begun, released] = [gate(), gate()];
        const lease = await app.locks.acquire(key);
        const [listener] = await lease.run(() => [receipt(id, () => (begun.open(), released.opened))]);
        await begun.opened;
        await lease.release();
        released.open();
        await listener;
        expect(await balance()).toBe(1);
      });

      it.each([
        ['at once', async (lease: Lease) => lease.lose('expired')],
        [
          'only at the release',
          ({ qualifiedKey: key, ownerId }: Lease) => app.store.release({ key, ownerId, keepForMs: 0 }, 5_000),
        ],
      ])('is rejected after a loss that the owner noticed %s', async (_, lose) => {
        const { id, key, balance } = await bank.account();
        const ended = gate();
        const late: Promise<unknown>[] = [];
        const add = () => app.accounts.add(id, 1);
        const call = app.locks.withLock(key, async (lease) => {
          for (const begin of [
            () => receipt(id),
            () => app.host.withTransaction(Propagation.RequiresNew, add),
            () => app.host.withoutTransaction(() => receipt(id)),
          ])
            late.push(ended.opened.then(begin));
          await lose(lease);
        });
        await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST' });
        ended.open();
        expect(await Promise.allSettled(late)).toMatchObject(
          Array(3).fill({ reason: { code: 'LEASE_LOST' } }),
        );
        expect(await balance()).toBe(0);
      });

      it('may acquire the same lock, beside other listeners', async () => {
        const [{ id, key, balance }, other] = [await bank.account(), await bank.account()];
        const [resumed, written] = [gate(), gate()];
        const locking = () =>
          app.host.withTransaction(READ_COMMITTED, () =>
            app.locks.withLock(key, async () => {
              await app.accounts.add(id, 1);
              resumed.open();
              await written.opened;
            }),
          );
        const listeners = await app.locks.withLock(key, () => [
          locking(),
          locking(),
          receipt(other.id, () => resumed.opened).finally(written.open),
        ]);
        await Promise.all(listeners);
        expect([await balance(), await other.balance(), heldKeys()]).toEqual([2, 1, []]);
      });
    });

    it.each([
      ['directly', (work: Work) => work()],
      ...[Propagation.Required, Propagation.Supports, Propagation.Nested].map(
        (mode) => [`in ${mode}`, (work: Work) => app.host.withTransaction(mode, work)] as const,
      ),
    ])('rejects a branch of a failed savepoint that writes %s, and commits the rest', async (_, call) => {
      const { id, key, balance } = await bank.account();
      const rolledBack = gate();
      let branch!: Promise<unknown>;
      const transfer = () => {
        branch = rolledBack.opened.then(() => call(() => app.accounts.add(id, 10)));
        return Promise.all([branch, fail()]);
      };
      await app.host.withTransaction(READ_COMMITTED, async () => {
        const nested = app.locks.withLock(key, () => app.host.withTransaction(Propagation.Nested, transfer));
        await expect(nested).rejects.toBe(FAILURE);
        rolledBack.open();
        await expect(branch).rejects.toThrow(/savepoint was rolled back|Failed query/);
        await app.accounts.add(id, 1);
      });
      expect(await balance()).toBe(1);
    });

    it('rolls back the statements of a failed savepoint that are under way, and its inner savepoints', async () => {
      const [{ id, balance }, other] = [await bank.account(), await bank.account()];
      const [entered, rolledBack] = [gate(), gate()];
      const branches: Promise<unknown>[] = [];
      const write = async () => await app.client.write(app.host.tx, other.id, 7);
      await app.accounts.lockFirst(id, async () => {
        const nested = app.host.withTransaction(Propagation.Nested, async () => {
          branches.push(
            app.host.withTransaction(Propagation.Nested, () => (entered.open(), rolledBack.opened)),
          );
          await entered.opened;
          branches.push(Promise.allSettled([write(), write()]));
          throw FAILURE;
        });
        await expect(nested).rejects.toBe(FAILURE);
        rolledBack.open();
        expect(await Promise.allSettled(branches)).toMatchObject([
          { reason: { code: 'OUTSIDE_TRANSACTION' } },
          { status: 'fulfilled' },
        ]);
      });
      expect([await balance(), await other.balance()]).toEqual([1, 0]);
    });

    it('follows the propagation of a call that begins after a failure', async () => {
      const { id, balance } = await bank.account();
      const rolledBack = gate();
      const isMain = async () => app.host.tx === MAIN_CLIENT;
      let late!: Promise<unknown>;
      const calls = async () => [
        await app.host.withTransaction(Propagation.NotSupported, isMain),
        await app.host.withTransaction(Propagation.Never, isMain),
        await app.host.withoutTransaction(isMain),
        await app.host.withTransaction(Propagation.Supports, isMain),
        await app.host.withTransaction(Propagation.RequiresNew, () => app.accounts.add(id, 10)),
      ];
      const work = () => ((late = rolledBack.opened.then(calls)), fail());
      await expect(app.accounts.lockFirst(id, work)).rejects.toBe(FAILURE);
      rolledBack.open();
      expect([await late, await balance()]).toEqual([[true, true, true, false, 0], 10]);
    });

    it('rejects the write of work that has outlived its session', async () => {
      const { id, key, balance } = await bank.account();
      const abandoned = gate();
      let late!: Promise<unknown>;
      const call = app.locks.withLock(key, async (lease) => {
        await lease.extend(1_500); // shortens the idle limit
        await app.host.withTransaction(() => (late = abandoned.opened.then(() => app.accounts.add(id, 1))));
      });
      await expect(call).rejects.toThrow('idle limit');
      abandoned.open();
      await expect(late).rejects.toThrow(/idle limit|session|Failed query/);
      expect(await balance()).toBe(0);
    });

    it('commits an inner transactional call by itself', async () => {
      const { id, balance } = await bank.account();
      await expect(app.host.withTransaction(() => app.accounts.fee(id).then(fail))).rejects.toBe(FAILURE);
      await app.accounts.fee(id);
      expect(await balance()).toBe(-5);
    });

    it('commits and rolls back without a lock', async () => {
      const { id, balance } = await bank.account();
      await app.host.withTransaction(() => app.accounts.add(id, 1));
      await expect(app.host.withTransaction(() => app.accounts.add(id, 10).then(fail))).rejects.toBe(FAILURE);
      expect([await balance(), app.host.tx]).toEqual([1, MAIN_CLIENT]);
    });

    it.each([
      [Propagation.Required, 0],
      [Propagation.Mandatory, 0],
      [Propagation.Supports, 0],
      [Propagation.Nested, 0],
      [Propagation.RequiresNew, 1],
    ])('after an outer rollback, %s leaves %d', async (propagation, left) => {
      const [outer, inner] = [await bank.account(), await bank.account()];
      const work = () =>
        app.host.withTransaction(propagation, () => app.accounts.add(inner.id, 1)).then(fail);
      await expect(app.accounts.lockFirst(outer.id, work)).rejects.toBe(FAILURE);
      expect([await outer.balance(), await inner.balance()]).toEqual([0, left]);
    });

    it('rolls back only the nested part, also after an SQL error', async () => {
      const { id, balance } = await bank.account();
      await app.accounts.lockFirst(id, async () => {
        const nested = app.host.withTransaction(Propagation.Nested, async () => {
          await app.accounts.add(id, 10);
          await app.client.execute(app.host.tx, `INSERT INTO account VALUES (${id}, 0)`);
        });
        expect(await rejectionOf(nested)).toMatch(/duplicate key|Duplicate entry/);
        await app.host.withTransaction(Propagation.Nested, () => app.accounts.add(id, 100));
      });
      expect(await balance()).toBe(101);
    });

    it('begins a separate transaction below NotSupported', async () => {
      const [outer, inner] = [await bank.account(), await bank.account()];
      const work = () =>
        app.host.withTransaction(Propagation.NotSupported, async () => {
          expect(app.host.tx).toBe(MAIN_CLIENT);
          await app.accounts.lockFirst(inner.id);
          throw FAILURE;
        });
      await expect(app.accounts.lockFirst(outer.id, work)).rejects.toBe(FAILURE);
      expect([await outer.balance(), await inner.balance()]).toEqual([0, 1]);
    });

    it('shares the transaction of db.transaction() with its own connection name only', async () => {
      const { key } = await bank.account();
      const seen = await app.locks.withLock(key, () =>
        app.db.transaction(async (tx) => [
          app.host.tx === tx,
          await app.host.withTransaction(async () => app.host.tx === tx),
          app.archiveHost.isTransactionActive(),
        ]),
      );
      expect(seen).toEqual([true, true, false]);
    });

    it('lets db.transaction() join', async () => {
      const { id, balance } = await bank.account();
      const work = () => app.db.transaction((tx) => deposit(app.client, tx, id, 10)).then(fail);
      await expect(app.accounts.lockFirst(id, work)).rejects.toBe(FAILURE);
      expect(await balance()).toBe(0);
    });

    it('commits the writes of repositories with the record of a transactional call', async () => {
      const { id, balance } = await bank.account();
      await expect(app.accounts.fee(id, fail)).rejects.toBe(FAILURE);
      await app.accounts.fee(id);
      await app.accounts.fee(id);
      expect(await balance()).toBe(-5);
    });

    it.each(['REPEATABLE READ', 'repeatable read', 'RepeatableRead', 'ReadCommitted'] as const)(
      'applies the isolation level %s',
      async (isolationLevel) => {
        const { id } = await bank.account();
        const reread = await app.host.withTransaction({ isolationLevel }, async () => {
          await app.client.read(app.host.tx, id);
          await bank.admin.query(`UPDATE account SET balance = 7 WHERE id = ${id}`);
          return app.client.read(app.host.tx, id);
        });
        expect(reread).toBe(isolationLevel === 'ReadCommitted' ? 7 : 0);
      },
    );
  });

describeOnDatabases(['postgres'], 'the wiring of @Transactional()', () => {
  const bank = new Bank('postgres', kysely);

  it('serves @InjectTransaction()', async () => {
    const { client, proxy, host } = await startApplication(bank, kysely);
    const { id, balance } = await bank.account();
    await host.withTransaction(() => deposit(client, proxy, id, 1));
    await expect(host.withTransaction(() => deposit(client, proxy, id, 10).then(fail))).rejects.toBe(FAILURE);
    expect(await balance()).toBe(1);
  });

  it('rejects an option that has no effect', async () => {
    const { host } = await startApplication(bank, kysely);
    const begin = async () =>
      host.withTransaction({ timeout: 1 } as FencedTransactionalOptions, async () => undefined);
    await expect(begin()).rejects.toThrow('"timeout" is unknown');
  });

  it('needs a manager parameter if the adapter is on another database than the records', () =>
    expect(startApplication(bank, kysely, 'archive')).rejects.toThrow(
      'Accounts.fee: it is transactional and takes no manager',
    ));
});

describe('FencedTransactionalAdapter', () => {
  const tokens = { databaseToken: 'db', clientToken: 'client' };

  it.each([
    [undefined, 'needs databaseToken'],
    [{ databaseToken: 'db' }, 'needs clientToken'],
    [{ ...tokens, defaultTxOptions: { isolationLevel: 'Snapshot' } }, 'no isolation level Snapshot'],
  ])('rejects the options %j', (options, message) =>
    expect(() => new FencedTransactionalAdapter(options as never)).toThrow(message),
  );

  it('fails the boot if databaseToken is the client', async () => {
    @Module({
      providers: ['db', 'client'].map((provide) => ({ provide, useValue: {} })),
      exports: ['db', 'client'],
    })
    class DatabaseModule {}
    const plugin = new ClsPluginTransactional({
      imports: [DatabaseModule],
      adapter: new FencedTransactionalAdapter(tokens),
    });
    const builder = Test.createTestingModule({ imports: [ClsModule.forRoot({ plugins: [plugin] })] });
    await expect(builder.compile()).rejects.toThrow('needs a FencedDatabase');
  });
});
