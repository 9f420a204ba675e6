/* What the unit of work adds to the shared contract: the identity map, the flush and the subscribers. */
import type { EntityManager } from '@mikro-orm/postgresql';
import { IdempotencyService, Locked, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { FencedDatabase } from 'nestjs-distributed-lock/orm';

import { afterCommitRules, countWarnings } from './after-commit.js';
import type { Bank } from './bank.js';
import { adapterContract } from './contract.js';
import { mikroOrm, type MikroOrmClient, mikroOrmPackage } from './libraries.js';

const OUTER = { requireLock: false, isolation: 'READ COMMITTED' } as const;
const DECLINED = new Error('declined');
const fail = () => Promise.reject(DECLINED);
const twenty = (call: () => Promise<unknown>) => Promise.all(Array.from({ length: 20 }, call));

for (const version of [6, 7] as const) {
  adapterContract(
    `MikroORM ${version}`,
    mikroOrm(version),
    ['postgres', 'mariadb'],
    [(bank) => unitOfWork(bank, version)],
  );

  // That order would begin the transaction before the lock.
  it(`fails to load @Transactional() of MikroORM ${version} above @Locked`, async () => {
    const { Transactional } = await mikroOrmPackage(version);
    const load = () => {
      class Accounts {
        @Transactional()
        @Locked('account:<id>')
        async deposit(id: number) {
          return id;
        }
      }
      return Accounts;
    };
    expect(load).toThrow('async');
  });
}

function unitOfWork(bank: Bank, version: 6 | 7): void {
  async function setUp() {
    const service = { defaults: { ttlMs: 120_000, waitMs: 120_000 } };
    const [replica, account] = [await bank.replica({ service }), await bank.account()];
    const { orm, Account } = replica.client as MikroOrmClient;
    const db = replica.db as FencedDatabase<EntityManager>;
    const { em } = orm; // as Nest injects it
    const load = () => em.findOneOrFail(Account, account.id);
    const add = async () => void ((await load()).balance += 1);
    const locked = <T>(work: () => Promise<T>) => replica.locks.withLock(account.key, work);
    const fenced = (work: (tx: EntityManager) => unknown) => locked(() => db.transaction(work));
    return { ...replica, ...account, db, em, Account, load, add, locked, fenced };
  }

  it('books twenty deposits of requests that have loaded the entity before the lock', async () => {
    const { RequestContext } = await mikroOrmPackage(version);
    const { em, load, add, locked, fenced, balance } = await setUp();
    const requests = async (deposit: () => Promise<unknown>) => {
      const loads: Promise<unknown>[] = [];
      await twenty(() =>
        RequestContext.create(em, async () => {
          await loads[loads.push(load()) - 1];
          await Promise.all(loads);
          await deposit();
        }),
      );
    };
    await requests(() => fenced(add));
    expect(await balance()).toBe(20);
    await requests(() => locked(() => add().then(() => em.flush()))); // control: the lock alone books one
    expect(await balance()).toBe(21);
  });

  it('flushes nested and joined work, and undoes a failed savepoint', async () => {
    const { db, em, add, fenced, balance } = await setUp();
    await fenced(async () => {
      const undone = em.transactional(() =>
        add()
          .then(() => em.flush())
          .then(fail),
      );
      await expect(undone).rejects.toBe(DECLINED);
      await em.transactional(add);
      await db.transaction(add);
      await add();
    });
    expect(await balance()).toBe(3);
  });

  it('undoes a change to a loaded entity only in a savepoint with its own identity map', async () => {
    const { em, add, fenced, balance } = await setUp();
    const twoOfThree = (clear: boolean) =>
      fenced(async () => {
        await add();
        await em.flush();
        await expect(em.transactional(() => add().then(fail), { clear })).rejects.toBe(DECLINED);
        await em.transactional(add, { clear });
      });
    await twoOfThree(true);
    expect(await balance()).toBe(2);
    await twoOfThree(false); // control: the failed change is written too
    expect(await balance()).toBe(5);
  });

  it('rolls back if the flush fails', async () => {
    const { em, Account, add, fenced, balance } = await setUp();
    const { id } = await bank.account();
    const duplicate = () =>
      add()
        .then(() => em.flush())
        .then(() => em.create(Account, { id, balance: 1 }));
    await expect(fenced(duplicate)).rejects.toMatchObject({ name: 'UniqueConstraintViolationException' });
    expect(await balance()).toBe(0);
  });

  it.each(['first', 'inside', 'step'] as const)(
    'stores a result as the flush has left it: %s',
    async (claim) => {
      const { idempotency, locks, em, key, load, locked, balance } = await setUp();
      const receipt = { flushed: false };
      em.getEventManager().registerSubscriber({ afterUpdate: () => void (receipt.flushed = true) });
      const work = async () => (((await load()).balance += 1), receipt);
      const steps = new IdempotencyService({ store: memoryIdempotencyStore(), locks, namespace: 'bank' });
      let attempts = 0;
      const pay = () =>
        claim === 'step'
          ? steps.runOnce(key, { around: locked }, async ({ transaction }) => {
              const result = await transaction('book', work);
              return (attempts += 1) === 1 ? fail() : result;
            })
          : idempotency.runOnce(key, { transactional: { claim } }, work);
      await Promise.allSettled([pay()]);
      expect([await pay(), await balance()]).toEqual([{ flushed: true }, 1]);
    },
  );

  it('does not replay an inner idempotent call whose unflushed change was rolled back', async () => {
    const { db, idempotency, key, add, balance } = await setUp();
    const credit = () => idempotency.runOnce(key, { onCrash: 'rerun' }, add);
    await expect(db.transaction(() => credit().then(fail), OUTER)).rejects.toBe(DECLINED);
    await db.transaction(credit, OUTER);
    await db.transaction(credit, OUTER);
    expect(await balance()).toBe(1);
  });

  it('lets an inner transactional call commit by itself', async () => {
    const { db, idempotency, key, add, balance } = await setUp();
    const credit = () => idempotency.runOnce(key, { transactional: true }, add);
    await expect(db.transaction(() => credit().then(fail), OUTER)).rejects.toBe(DECLINED);
    await credit();
    expect(await balance()).toBe(1);
  });

  it('rejects an inner lock that is newer than the identity map, and books all with its advice', async () => {
    const { db, em, load, add, locked, balance } = await setUp();
    await expect(db.transaction(() => load().then(() => locked(add)), OUTER)).rejects.toMatchObject({
      code: 'LOCK_INSIDE_TRANSACTION',
      message: expect.stringContaining('em.clear()'),
    });
    const advised = async () => {
      await load();
      await em.flush();
      em.clear();
      await locked(add);
      await locked(add);
    };
    await twenty(() => db.transaction(advised, OUTER));
    expect(await balance()).toBe(40);
  });

  it('warns of a lock outside keys that is newer than the identity map, and books all with its advice', async () => {
    const { db, locks, em, id, load, add, balance } = await setUp();
    const warnings = countWarnings(bank, 'loaded before the lock');
    const afterLoad = (work: () => Promise<unknown>) => db.transaction(() => load().then(work), OUTER);
    const locked = () => locks.withLock(`other:${id}`, add);
    await twenty(() => afterLoad(() => em.flush().then(() => (em.clear(), locked()))));
    await afterLoad(() => locks.withLock('mail', { permits: 2 }, () => undefined));
    expect([await balance(), warnings()]).toEqual([20, 0]);
    await afterLoad(() => locked().then(locked));
    expect([await balance(), warnings()]).toEqual([22, 1]);
  });

  afterCommitRules(bank, (tx, hook) =>
    (tx as EntityManager).getEventManager().registerSubscriber({ afterTransactionCommit: hook }),
  );

  it('fences the flush of an inner lock under which no statement ran', async () => {
    const [{ db, locks, em, Account, id, key }, next] = [await setUp(), await bank.replica()];
    const stale = async () => {
      await bank.expire(
        await locks.withLock(key, (lease) => (em.create(Account, { id: -id, balance: 1 }), lease)),
      );
      await next.locks.withLock(key, () => undefined);
    };
    await expect(db.transaction(stale, OUTER)).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await bank.admin.query('SELECT id FROM account WHERE id < 0')).toEqual([]);
  });

  it('calls the subscribers as MikroORM does, and commits what they write', async () => {
    const { em, id, add, fenced, balance } = await setUp();
    const seen: string[] = [];
    const note = (name: string) => async () => void seen.push(`${name} ${(await balance()) % 11}`);
    em.getEventManager().registerSubscriber({
      beforeFlush: note('flush'),
      beforeTransactionCommit: async (args) => {
        await (args.em as EntityManager).execute(
          `UPDATE account SET balance = balance + 10 WHERE id = ${id}`,
        );
        await note('before')();
      },
      afterTransactionCommit: note('after'),
    });
    await em.fork().transactional(add);
    const plain = seen.splice(0);
    await fenced(add);
    expect([seen, plain.length, await balance()]).toEqual([plain, 3, 22]);
  });

  it.each(['begin', 'commit', 'rollback'] as const)('rejects em.%s()', async (method) => {
    const { em, add, fenced, balance } = await setUp();
    await expect(fenced(() => add().then(() => em[method]()))).rejects.toMatchObject({
      code: 'OUTSIDE_TRANSACTION',
    });
    await fenced(add);
    expect(await balance()).toBe(1);
  });

  it('rejects a savepoint of nestjs-cls, which would not undo changes to entities', async () => {
    const { db, add, fenced } = await setUp();
    await expect(fenced((tx) => FencedDatabase.controlOf(db).savepoint(tx, add))).rejects.toThrow(
      'em.transactional()',
    );
  });
}
