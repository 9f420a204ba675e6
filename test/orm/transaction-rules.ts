/* The parts of the adapter contract that tie locks and records to the end of a transaction. `transaction-rules*.spec.ts` run them. */
import { once } from 'node:events';

import { until } from '../support/eventually.js';
import { type Bank, deposit, gate } from './bank.js';
import { rejectionOf, TRANSACTION_IS_OVER } from './rejections.js';

const OUTER = { requireLock: false, isolation: 'READ COMMITTED' } as const;
const PINS =
  "SELECT FROM pg_locks WHERE relation = 'lock_fence'::regclass AND mode = 'RowShareLock' AND " +
  'database = (SELECT oid FROM pg_database WHERE datname = current_database())';
const DECLINED = new Error('declined');
const fail = () => Promise.reject(DECLINED);

async function setUp(bank: Bank, options?: Parameters<Bank['replica']>[0]) {
  const [replica, account] = [await bank.replica(options), await bank.account()];
  const { locks, client } = replica;
  const pay = (tx: unknown) =>
    locks.withLock(account.key, { transaction: tx as object }, () => deposit(client, tx, account.id, 1));
  const held = () => locks.runtime.leases.map(({ key }) => key);
  return { ...replica, ...account, pay, held };
}

export function innerCalls(bank: Bank): void {
  it('retains an inner lock until COMMIT, so that concurrent deposits all arrive', async () => {
    const { db, key, pay, held, balance } = await setUp(bank, { poolSize: 4 });
    const order = async (tx: unknown) => {
      await pay(tx);
      expect(held()).toEqual([key]);
      await pay(tx);
    };
    await Promise.all(Array.from({ length: 4 }, () => db.transaction(order, OUTER)));
    await expect(db.transaction((tx) => pay(tx).then(fail), OUTER)).rejects.toBe(DECLINED);
    expect([await balance(), held()]).toEqual([8, []]);
  });

  it('limits the session before the first statement under an inner lock, so that a frozen owner blocks nobody', async () => {
    const { db, locks, client, id, key, balance } = await setUp(bank, { idleLimitMs: 77_000 });
    const isLimited =
      bank.kind === 'postgres'
        ? "current_setting('idle_in_transaction_session_timeout') = '77s' AND current_setting('application_name') LIKE '%lock:%'"
        : '@@wait_timeout = 77';
    const update = `UPDATE account SET balance = 1 WHERE id = ${id} AND ${isLimited}`;
    await db.transaction((tx) => locks.withLock(key, () => client.execute(tx, update)), OUTER);
    expect(await balance()).toBe(1);
  });

  it('lets a nested transaction() join under an inner lock, but not bypass the transaction that retains it', async () => {
    const { db, locks, client, id, key, pay, balance } = await setUp(bank);
    const nested = (transaction: unknown) =>
      locks.withLock(key, { transaction: transaction as object }, () =>
        db.transaction((tx) => deposit(client, tx, id, 1)),
      );
    await db.transaction((tx) => nested(tx).then(() => nested(tx)), OUTER);
    const bypass = (transaction: unknown) =>
      locks.withLock(key, { transaction: transaction as object }, () =>
        db.transaction((own) => client.read(own, id), { independent: true }),
      );
    await expect(db.transaction((tx) => pay(tx).then(() => bypass(tx)), OUTER)).rejects.toMatchObject({
      message: expect.stringMatching(/independent.*pass its lease/),
    });
    expect(await balance()).toBe(2);
  });

  it('rejects the stale owner of an inner lock', async () => {
    const [{ db, locks, client, id, key, balance }, next] = [await setUp(bank), await bank.replica()];
    const overtake = () => next.locks.withLock(key, () => undefined);
    const stale = (tx: unknown) =>
      locks.withLock(key, async (lease) => {
        await bank.expire(lease);
        await overtake();
        await deposit(client, tx, id, 1);
      });
    await expect(db.transaction(stale, OUTER)).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await balance()).toBe(0);
  });

  if (bank.kind === 'postgres')
    it('rejects the stale owner of an inner lock after a savepoint has released its pin', async () => {
      const [{ db, locks, client, id, key, balance }, next] = [await setUp(bank), await bank.replica()];
      const overtake = () => next.locks.withLock(key, () => undefined);
      const unpinned = async (tx: unknown) => {
        await client.execute(tx, 'SAVEPOINT mine');
        const lease = await locks.withLock(key, (own) => client.read(tx, id).then(() => own));
        await until('the fence is pinned', async () => (await bank.admin.query(PINS)).length > 0);
        await client.execute(tx, 'ROLLBACK TO SAVEPOINT mine');
        await bank.expire(lease);
        await overtake();
        await client.write(tx, id, 1);
      };
      await expect(db.transaction(unpinned, OUTER)).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await balance()).toBe(0);
    });

  it('rejects a write under an older snapshot, also if its lock is not fenced', async () => {
    const { db, locks, client, id, key, pay, balance } = await setUp(bank);
    const options = { requireLock: false, isolation: 'REPEATABLE READ' } as const;
    const afterRead = (work: (tx: unknown) => Promise<unknown>) =>
      db.transaction((tx) => client.read(tx, id).then(() => work(tx)), options);
    await db.transaction(pay, options);
    await afterRead((tx) => locks.withLock(key, () => client.read(tx, id)));
    await expect(afterRead(pay)).rejects.toMatchObject({ code: 'LOCK_INSIDE_TRANSACTION' });
    const unfenced = afterRead((tx) => locks.withLock('report', () => deposit(client, tx, id, 10)));
    await expect(unfenced).rejects.toMatchObject({ code: 'LOCK_INSIDE_TRANSACTION' });
    expect(await balance()).toBe(1);
  });

  it('completes an inner record after COMMIT, and frees it after a rollback', async () => {
    const { db, idempotency, client, id, key, balance } = await setUp(bank);
    const credit = (tx: unknown) =>
      idempotency.runOnce(key, { onCrash: 'reject' }, () => deposit(client, tx, id, 100));
    await expect(db.transaction((tx) => credit(tx).then(fail), OUTER)).rejects.toBe(DECLINED);
    const inSavepoint = async (tx: unknown) => {
      if (client.nested)
        return client.nested(tx, (own) => credit(own).then(fail)).catch((error: unknown) => error);
      await client.execute(tx, 'SAVEPOINT mine');
      await credit(tx);
      await client.execute(tx, 'ROLLBACK TO SAVEPOINT mine');
      return 'rolled back';
    };
    expect(await db.transaction(inSavepoint, OUTER)).toBe(client.nested ? DECLINED : 'rolled back');
    expect(await balance()).toBe(0);
    await db.transaction(credit, OUTER);
    await db.transaction(credit, OUTER);
    expect(await balance()).toBe(100);
  });

  it('ties a record to a write that follows a SET in the same text', async () => {
    const { db, idempotency, client, id, key, balance } = await setUp(bank);
    const update = `UPDATE account SET balance = balance + 100 WHERE id = ${id}`;
    // Put a SET before the UPDATE in the same SQL text, except with Prisma on PostgreSQL. Prisma prepares each query,
    // and PostgreSQL does not allow two statements in a prepared query.
    const prefix =
      bank.kind === 'postgres'
        ? '$connect' in (client.main as object)
          ? ''
          : "SET LOCAL lock_timeout = '9s';"
        : 'SET STATEMENT max_statement_time = 9 FOR';
    const credit = (tx: unknown) =>
      idempotency.runOnce(
        key,
        { onCrash: 'rerun' },
        async () => void (await client.execute(tx, `${prefix} ${update}`)),
      );
    await expect(db.transaction((tx) => credit(tx).then(fail), OUTER)).rejects.toBe(DECLINED);
    await db.transaction(credit, OUTER);
    expect(await balance()).toBe(100);
  });

  it('does not free the record of a call that writes again after a rollback to an older savepoint', async () => {
    const { db, idempotency, client, id, key, balance } = await setUp(bank);
    const credit = (tx: unknown) =>
      idempotency.runOnce(key, { onCrash: 'reject' }, async () => {
        await deposit(client, tx, id, 1);
        await client.execute(tx, 'ROLLBACK TO SAVEPOINT mine'); // as a failed sibling of the call would
        await deposit(client, tx, id, 100);
      });
    const order = () =>
      db.transaction(async (tx) => {
        await client.execute(tx, 'SAVEPOINT mine');
        await credit(tx);
      }, OUTER);
    await order();
    await expect(order()).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
    expect(await balance()).toBe(100);
  });

  it('keeps the record of a call that only reads, and rejects the write of a transactional one', async () => {
    const { db, idempotency, client, id, key, balance } = await setUp(bank);
    let mails = 0;
    const mail = (tx: unknown) =>
      idempotency.runOnce(`mail:${id}`, { onCrash: 'rerun' }, () =>
        client.read(tx, id).then(() => (mails += 1)),
      );
    await expect(db.transaction((tx) => mail(tx).then(fail), OUTER)).rejects.toBe(DECLINED);
    await db.transaction(mail, OUTER);
    const misplaced = (tx: unknown) =>
      idempotency.runOnce(key, { transactional: true }, () => deposit(client, tx, id, 1));
    expect(await rejectionOf(db.transaction(misplaced, OUTER))).toContain(
      'a transaction that began before the call',
    );
    // With a unit of work, nothing proves that the call has only read. So `onCrash` decides, which runs it again.
    expect([mails, await balance()]).toEqual([client.defersWrites ? 2 : 1, 0]);
  });
}

export function endedSessions(bank: Bank): void {
  async function killSessions(): Promise<void> {
    if (bank.kind === 'postgres')
      return bank.admin.query(
        "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE relation = 'account'::regclass AND " +
          'database = (SELECT oid FROM pg_database WHERE datname = current_database())',
      );
    const [{ id }] = await bank.admin.query('SELECT id FROM victim');
    await bank.admin.query(`KILL ${id}`);
    await bank.admin.query('DROP TABLE victim');
  }

  it.each(['lock', 'transaction'])(
    'frees everything of hanging work whose session ends: %s outside',
    async (outside) => {
      const { db, locks, idempotency, client, id, key, pay, held, balance } = await setUp(bank, {
        poolSize: 1,
      });
      // The transaction writes its connection id to this table. MyISAM is not transactional, so other sessions can read
      // the id before COMMIT.
      if (bank.kind !== 'postgres') await bank.admin.query('CREATE TABLE victim (id int) ENGINE = MyISAM');
      const [written, resume] = [gate(), gate()];
      let late: Promise<unknown> | undefined;
      const hang = async (tx: unknown) => {
        await client.write(tx, id, 7);
        if (bank.kind !== 'postgres') await client.execute(tx, 'INSERT INTO victim VALUES (CONNECTION_ID())');
        written.open();
        await (late = resume.opened.then(() => client.write(tx, id, 8)));
      };
      const run = () =>
        idempotency.runOnce(key, { onCrash: 'reject' }, () =>
          outside === 'lock'
            ? locks.withLock(key, () => db.transaction(hang))
            : db.transaction((tx) => locks.withLock(key, () => hang(tx)), OUTER),
        );
      const call = run().catch((error: unknown) => error);
      await written.opened;
      await killSessions();
      expect(await call).toMatchObject({ name: 'SessionEndedError', outcome: 'unknown' });
      await until('the lock is free', () => held().length === 0);
      await expect(run()).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
      await db.transaction(pay, OUTER);
      resume.open();
      expect(await rejectionOf(late)).toMatch(TRANSACTION_IS_OVER);
      expect(await balance()).toBe(1);
    },
  );

  it('reports an unknown outcome if an inner call loses its lock while the rollback is slow', async () => {
    const { db, locks, idempotency, client, id, key } = await setUp(bank, { idleLimitMs: 1_000 });
    const workEnded = gate();
    const transaction = client.adapter.transaction.bind(client.adapter);
    client.adapter.transaction = (...args) => transaction(...args).finally(() => workEnded.opened);
    const idle = (tx: unknown) =>
      idempotency.runOnce(key, { onCrash: 'reject' }, () =>
        locks.withLock(key, async ({ signal }) => {
          await client.write(tx, id, 1);
          await once(signal, 'abort');
        }),
      );
    await expect(db.transaction((tx) => idle(tx).finally(workEnded.open), OUTER)).rejects.toMatchObject({
      name: 'SessionEndedError',
      outcome: 'unknown',
    });
    await expect(db.transaction(idle, OUTER)).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
  });

  it('ends the wait for an exhausted pool at the idle limit, but lets a long statement run', async () => {
    const { db, locks, client, id, key, events, balance } = await setUp(bank, {
      poolSize: 1,
      idleLimitMs: 1_000,
    });
    const stray = () =>
      db.transaction((own) => client.read(own, id), { independent: true, requireLock: false });
    const call = locks.withLock(key, () => db.transaction((tx) => deposit(client, tx, id, 1).then(stray)));
    await expect(call).rejects.toMatchObject({ name: 'SessionEndedError', idleLimitMs: 1_000 });
    expect(events.filter(({ type }) => type === 'session-terminated')).toHaveLength(1);
    const slow = async (tx: unknown) => {
      await client.execute(
        tx,
        bank.kind === 'postgres' ? 'DO $$ BEGIN PERFORM pg_sleep(2); END $$' : 'DO SLEEP(2)',
      );
      await deposit(client, tx, id, 10);
    };
    await locks.withLock(key, () => db.transaction(slow));
    expect(await balance()).toBe(10);
  });
}
