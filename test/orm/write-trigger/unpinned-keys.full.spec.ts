/* A key is published only while its fence row is pinned, or will be before COMMIT. */
import { AsyncResource } from 'node:async_hooks';

import { removeWriteTriggerSql } from 'nestjs-distributed-lock/orm';

import { describeOnDatabases } from '../../support/databases.js';
import { Bank } from '../bank.js';
import { driver } from '../libraries.js';
import { collectWarnings } from '../warnings.js';
import { dialectOf, install, outcomeOf } from './outcome.js';

type App = Awaited<ReturnType<typeof setUp>>;
type Program = (app: App, tx: unknown) => Promise<unknown>;

async function setUp(bank: Bank) {
  const [{ locks, db, client }, next] = [await bank.replica(), await bank.replica()];
  const { id, key, balance } = await bank.account();
  collectWarnings(bank);
  return {
    locks,
    db,
    client,
    id,
    key,
    balance,
    read: (tx: unknown) => client.execute(tx, 'SELECT * FROM account'),
    write: (tx: unknown) => client.write(tx, id, 1),
    successor: AsyncResource.bind(() =>
      next.locks.withLock(key, () => next.db.transaction((tx) => next.client.write(tx, id, 100))),
    ),
  };
}

const RELEASED: Record<string, Program> = {
  'before its first statement': ({ locks, key, successor, write }, tx) =>
    locks.withLock(key, async (lease) => {
      await lease.release();
      await successor();
      await write(tx);
    }),
  'after a rollback of its pin': async ({ locks, client, key, read, successor, write }, tx) => {
    await client.execute(tx, 'SAVEPOINT mine');
    await locks.withLock(key, async (lease) => {
      await read(tx);
      await client.execute(tx, 'ROLLBACK TO SAVEPOINT mine');
      await lease.release();
    });
    await successor();
    await write(tx);
  },
};

const AFTER_READ: Record<string, Program> = {
  "the caller's write": ({ locks, key, read, write }, tx) =>
    locks.withLock(key, () => read(tx)).then(() => write(tx)),
  "a procedure's write": ({ locks, client, key, id }, tx) =>
    locks.withLock(key, () => client.execute(tx, `CALL pay(${id})`)),
};

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'the key of an inner lock', (_start, dialect, kind) => {
  const bank = new Bank(kind, driver);
  const readCommitted = { requireLock: false, isolation: 'READ COMMITTED' } as const;
  beforeAll(async () => {
    const update = 'UPDATE account SET balance = 1 WHERE id = n';
    await bank.admin.query(
      `CREATE PROCEDURE pay(n int) ${dialect === 'postgres' ? `LANGUAGE sql AS '${update}'` : update}`,
    );
  });

  describe.each([true, false])('trigger: %s', (hasTrigger) => {
    beforeAll(async () => {
      if (hasTrigger) await install(bank, 'account', { key: 'account:<id>' });
      else for (const sql of removeWriteTriggerSql(dialectOf(bank), 'account')) await bank.admin.query(sql);
    });

    it.each(Object.entries(RELEASED))('does not count if it was released %s', async (_name, program) => {
      const app = await setUp(bank);
      const outcome = await outcomeOf(app.db.transaction((tx) => program(app, tx), readCommitted));
      expect([outcome, await app.balance()]).toEqual(hasTrigger ? ['rejected', 100] : ['passed', 1]);
    });

    it.each(Object.entries(AFTER_READ))(
      'covers %s, except under an older snapshot',
      async (_name, program) => {
        const app = await setUp(bank);
        const run = (isolation?: 'READ COMMITTED' | 'REPEATABLE READ') =>
          outcomeOf(
            app.db.transaction(async (tx) => (await app.read(tx), program(app, tx)), {
              requireLock: false,
              isolation,
            }),
          );
        const old = hasTrigger ? 'rejected' : 'passed';
        expect([await run('READ COMMITTED'), await run('REPEATABLE READ')]).toEqual(['passed', old]);
        expect(await run()).toBe(dialect === 'postgres' ? 'passed' : old);
        if (dialect === 'postgres') return;
        const single = await bank.replica({ poolSize: 1 });
        await single.client.execute(
          single.client.main,
          'SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED',
        );
        Object.assign(app, { db: single.db, locks: single.locks });
        expect(await run()).toBe('passed');
      },
    );

    it('names the older snapshot when the locked call itself writes', async () => {
      const { db, locks, key, read, write } = await setUp(bank);
      const work = async (tx: unknown) => (await read(tx), locks.withLock(key, () => write(tx)));
      await expect(
        db.transaction(work, { requireLock: false, isolation: 'REPEATABLE READ' }),
      ).rejects.toThrow('snapshot');
    });

    it('is withdrawn without the other keys, and stays while it is pinned', async () => {
      const { db, locks, client, key, read, write, balance } = await setUp(bank);
      const [withdrawn, pinned] = [await bank.account(), await bank.account()];
      const work = async (tx: unknown) => {
        await client.execute(tx, 'SAVEPOINT mine');
        const lease = await locks.acquire(withdrawn.key);
        await lease.run(() => read(tx));
        await client.execute(tx, 'ROLLBACK TO SAVEPOINT mine');
        await locks.withLock(pinned.key, async (own) => (await read(tx), own.release()));
        await lease.release();
        await write(tx);
        await client.write(tx, pinned.id, 1);
      };
      await locks.withLock(key, () => db.transaction(work, readCommitted));
      expect([await balance(), await pinned.balance()]).toEqual([1, 1]);
    });
  });
});
