/* The transaction rules must find what a statement of Kysely does, however it was built. */
import { sql, type Transaction } from 'kysely';

import { describeOnDatabases } from '../support/databases.js';
import { Bank, deposit } from './bank.js';
import { kysely } from './libraries.js';

type Tx = Transaction<{ account: { id: number; balance: number } }>;

const OUTER = { requireLock: false } as const;
const DECLINED = new Error('declined');
const fail = () => Promise.reject(DECLINED);

describeOnDatabases(['postgres'], 'An idempotent call in an older Kysely transaction', () => {
  const bank = new Bank('postgres', kysely);

  it.each<[string, (tx: Tx, id: number) => Promise<unknown>]>([
    ['the builder', (tx, id) => tx.selectNoFrom((eb) => eb.fn('credit', [eb.val(id)]).as('r')).execute()],
    ['a fragment', (tx, id) => tx.selectNoFrom(sql`credit(${id})`.as('r')).execute()],
    ['nested raw SQL', (tx, id) => sql`SELECT ${sql`credit(${id})`}`.execute(tx)],
  ])('runs again after a rollback if it has called a function through %s', async (_name, call) => {
    const [{ db, idempotency }, { id, key, balance }] = [await bank.replica(), await bank.account()];
    await bank.admin.query(
      "CREATE OR REPLACE FUNCTION credit(int) RETURNS int LANGUAGE sql AS 'UPDATE account SET balance = balance + 100 WHERE id = $1 RETURNING 1'",
    );
    const credit = (tx: unknown) =>
      idempotency.runOnce(key, { onCrash: 'rerun' }, async () => void (await call(tx as Tx, id)));
    await expect(db.transaction((tx) => credit(tx).then(fail), OUTER)).rejects.toBe(DECLINED);
    await db.transaction(credit, OUTER);
    expect(await balance()).toBe(100);
  });

  it('stops by default after such a rollback, because the function may only have read', async () => {
    const [{ db, idempotency }, { key }] = [await bank.replica(), await bank.account()];
    await bank.admin.query("CREATE OR REPLACE FUNCTION rate() RETURNS int LANGUAGE sql AS 'SELECT 1'");
    const work = jest.fn(async (tx: unknown) => void (await sql`SELECT rate()`.execute(tx as Tx)));
    const mail = (tx: unknown) => idempotency.runOnce(key, {}, () => work(tx));
    await expect(db.transaction((tx) => mail(tx).then(fail), OUTER)).rejects.toBe(DECLINED);
    await expect(db.transaction(mail, OUTER)).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
    expect(work).toHaveBeenCalledTimes(1);
  });

  it('does not run again if it has only called built-in functions', async () => {
    const [{ db, idempotency }, { key }] = [await bank.replica(), await bank.account()];
    let mails = 0;
    const mail = (tx: unknown) =>
      idempotency.runOnce(key, {}, async () => {
        await (tx as Tx)
          .selectFrom('account')
          .select((eb) => [eb.fn.count('id').as('n'), sql`now()`.as('at')])
          .where('id', 'in', [1, 2])
          .execute();
        mails += 1;
      });
    await expect(db.transaction((tx) => mail(tx).then(fail), OUTER)).rejects.toBe(DECLINED);
    await db.transaction(mail, OUTER);
    expect(mails).toBe(1);
  });

  it('runs again after a rollback to the first of two savepoints that are named with sql.id()', async () => {
    const [{ db, idempotency, client }, { id, key, balance }] = [await bank.replica(), await bank.account()];
    const credit = (tx: unknown) =>
      idempotency.runOnce(key, { onCrash: 'reject' }, () => deposit(client, tx, id, 100));
    await db.transaction(async (tx) => {
      await sql`SAVEPOINT ${sql.id('a')}`.execute(tx as Tx);
      await credit(tx);
      await sql`SAVEPOINT ${sql.id('b')}`.execute(tx as Tx);
      await sql`ROLLBACK TO SAVEPOINT ${sql.id('a')}`.execute(tx as Tx);
    }, OUTER);
    await db.transaction(credit, OUTER);
    expect(await balance()).toBe(100);
  });
});
