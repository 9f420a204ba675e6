import * as fc from 'fast-check';
import { LockInsideTransactionError } from 'nestjs-distributed-lock';
import { installWriteTriggerSql } from 'nestjs-distributed-lock/orm';
import { withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';

import { SEED } from '../../support/seed.js';
import { type Bank, deposit } from '../bank.js';
import { dialectOf, install, outcomeOf } from './outcome.js';
import { programs, runProgram, type Step } from './programs.js';

const PROGRAMS = Number(process.env['PROGRAMS'] ?? 4);

/** The part of the adapters' contract that runs with the write trigger. */
export function writeTrigger(bank: Bank): void {
  describe('with the write trigger', () => {
    beforeAll(async () => {
      await bank.admin.query('CREATE TABLE entry (account_id int, amount int)');
      // Through the library, as its migration would.
      const client = await bank.library(bank.url, bank.kind, 1);
      bank.afterTest(() => client.close());
      for (const sql of installWriteTriggerSql(dialectOf(bank), 'account', { key: 'account:<id>' }))
        await client.execute(client.main, sql);
      await install(bank, 'entry', { key: 'account:<account_id>', inserts: true });
    });
    const onConflict =
      bank.kind === 'postgres' ? 'ON CONFLICT (id) DO UPDATE SET' : 'ON DUPLICATE KEY UPDATE';
    const upsert = (id: number) =>
      `INSERT INTO account VALUES (${id}, 1) ${onConflict} balance = account.balance + 1`;

    it("changes nothing without tx, without a lock, or under another row's lock", async () => {
      const { locks, db, client, idempotency } = await bank.replica();
      const [{ id, key, balance }, other] = [await bank.account(), await bank.account()];
      type Write = (tx: unknown) => Promise<unknown>;
      const writes: Write[] = [
        async (tx) => client.write(tx, id, 1),
        async (tx) => client.execute(tx, `DELETE FROM account WHERE id = ${id}`),
        async (tx) => client.execute(tx, upsert(id)),
        async (tx) => client.execute(tx, `UPDATE account SET balance = 1 WHERE id IN (${other.id}, ${id})`),
        async (tx) => client.execute(tx, `INSERT INTO entry VALUES (${id}, 1)`),
      ];
      const mistakes: Record<string, (write: Write) => Promise<unknown>> = {
        'forgotten tx': (write) => locks.withLock(key, () => db.transaction(() => write(client.main))),
        'forgotten manager': (write) =>
          locks.withLock(key, () =>
            idempotency.runOnce(key, { transactional: true }, () => write(client.main)),
          ),
        'no transaction': (write) => locks.withLock(key, () => write(client.main)),
        'no lock': (write) => db.transaction(write, { requireLock: false }),
        "another row's lock": (write) => locks.withLock(other.key, () => db.transaction(write)),
      };
      for (const [name, mistake] of Object.entries(mistakes)) {
        const advice = name === "another row's lock" ? 'Wrong lock' : 'Use the tx';
        for (const write of writes)
          expect([name, await outcomeOf(mistake(write), advice)]).toEqual([name, 'rejected']);
      }
      expect([await balance(), await other.balance()]).toEqual([0, 0]);
    });

    it('leaves no key on the connection after a commit or a rollback', async () => {
      const { locks, db, client } = await bank.replica({ poolSize: 1 });
      const { id, key } = await bank.account();
      for (const work of [() => undefined, () => Promise.reject(new Error('declined'))]) {
        await Promise.allSettled([locks.withLock(key, () => db.transaction(work))]);
        expect(await outcomeOf(client.write(client.main, id, 1))).toBe('rejected');
      }
    });

    it("keeps the successor's write from a paused owner that forgets tx", async () => {
      const [{ locks, client }, next] = [await bank.replica(), await bank.replica()];
      const { id, key, balance } = await bank.account();
      const lease = await locks.acquire(key);
      await bank.expire(lease);
      await next.locks.withLock(key, () => next.db.transaction((tx) => deposit(next.client, tx, id, 100)));
      expect(await lease.run(() => outcomeOf(client.write(client.main, id, 1)))).toBe('rejected');
      expect(await balance()).toBe(100);
    });

    it('accepts upserts, child rows, several keys, tenants, received tokens, transactional calls and steps', async () => {
      const { locks, db, client, idempotency } = await bank.replica({
        service: { namespace: 'bank', tenant: () => 'acme' },
      });
      const [{ id, key, balance }, other] = [await bank.account(), await bank.account()];
      const pay = (tx: unknown) => deposit(client, tx, id, 1);
      await locks.withLock([key, other.key], () =>
        db.transaction(async (tx) => {
          await client.execute(tx, upsert(id));
          await client.execute(tx, `INSERT INTO entry VALUES (${id}, 1)`);
          await client.execute(tx, `UPDATE entry SET account_id = ${other.id} WHERE account_id = ${id}`);
          await client.execute(tx, `DELETE FROM entry WHERE account_id = ${other.id}`);
          await db.transaction((joined) => deposit(client, joined, other.id, 1));
        }),
      );
      const token = await locks.withLock(key, (lease) => lease.token);
      await withExpectedLockToken({ [key]: token }, () => db.transaction(pay));
      await locks.withLock(key, () =>
        idempotency.runOnce(`fee:${id}`, { transactional: true }, ({ manager }) => pay(manager)),
      );
      await idempotency.runOnce(
        `pay:${id}`,
        { around: (inner) => locks.withLock(key, inner) },
        ({ transaction }) => transaction('book', pay),
      );
      expect([await balance(), await other.balance()]).toEqual([4, 1]);
    });

    it('counts a lock that follows a read only if the default isolation level takes new snapshots', async () => {
      const { locks, db, client } = await bank.replica();
      const { id, key } = await bank.account();
      const work = async (tx: unknown) => {
        // Sequelize cannot return the rows of an untyped query from MariaDB's driver.
        const read = async () =>
          bank.kind === 'mariadb' ? client.read(tx, id) : client.execute(tx, 'SELECT id FROM account');
        await read();
        await locks.withLock(key, read);
        await client.execute(tx, `UPDATE account SET balance = 1 WHERE id = ${id}`);
      };
      // A unit of work sends each later statement under the lock, so the library rejects it first.
      const outcome = await outcomeOf(db.transaction(work, { requireLock: false })).catch((error: unknown) =>
        error instanceof LockInsideTransactionError ? 'rejected' : error,
      );
      expect(outcome).toBe(bank.kind === 'postgres' ? 'passed' : 'rejected');
    });

    it('accepts exactly the locked writes of generated transactions', async () => {
      const replica = await bank.replica();
      const afterRollback = (['lock', 'token'] as const).flatMap((within) =>
        (['update', 'raw update'] as const).map((write): Step[] => [
          { within, steps: [{ within: 'rollback', steps: [write] }, write, 'stray update'] },
          { within, steps: ['stray update', write] },
        ]),
      );
      const generated = await fc.sample(programs, { numRuns: PROGRAMS, seed: SEED });
      for (const program of [...afterRollback, ...generated]) {
        const { actual, expected } = await runProgram(bank, replica, program);
        expect(actual).toEqual(expected);
      }
    });
  });
}
