/* What only Prisma 8 has: a pool beside the client, middleware and cursors. */
import { setTimeout as sleep } from 'node:timers/promises';

import { prismaAdapter } from 'nestjs-distributed-lock/orm';
import pg from 'pg';

import { describeOnDatabases } from '../support/databases.js';
import { Bank, deposit, gate } from './bank.js';
import { adapterContract } from './contract.js';
import { prisma8 } from './libraries.js';
import { prisma8On } from './prisma-8.js';
import { rejectionOf, TRANSACTION_IS_OVER } from './rejections.js';

const DECLINED = new Error('declined');

adapterContract(
  'Prisma 8 and cursors',
  prisma8(() => ({ cursor: { batchSize: 1 } })),
  ['postgres'],
);

describeOnDatabases(['postgres'], 'Prisma 8', () => {
  let optionsFor: (pool: pg.Pool) => object;
  const bank = new Bank(
    'postgres',
    prisma8((pool) => optionsFor(pool)),
  );
  const withMiddleware = (hooks: object) => ({ middleware: [{ name: 'test', familyId: 'sql', ...hooks }] });

  async function setUp(options: typeof optionsFor = () => ({})) {
    optionsFor = options;
    const [replica, account] = [await bank.replica(), await bank.account()];
    const fenced = (work: (tx: unknown) => unknown) =>
      replica.locks.withLock(account.key, () => replica.db.transaction(work));
    return { ...replica, ...account, fenced };
  }

  it('is refused without its own pool', async () => {
    const { client } = await setUp();
    const pool = new pg.Pool({ connectionString: bank.url });
    const byUrl = await prisma8On(undefined, { url: bank.url });
    bank.afterTest(() => Promise.all([pool.end(), byUrl.close()]));
    expect(() => prismaAdapter(byUrl)).toThrow('prismaAdapter(prisma, pool)');
    for (const prisma of [client.main, byUrl])
      await expect(bank.replica({ adapter: prismaAdapter(prisma, pool) })).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringMatching(/another one.*pg: pool/),
      });
  });

  it("ignores the client's timeout, and keeps its isolation level", async () => {
    const { client, id, fenced } = await setUp(() => ({
      transactionOptions: { timeout: 1, isolationLevel: 'RepeatableRead' },
    }));
    const readLater = async (tx: unknown) => {
      await Promise.all([sleep(5), bank.admin.query(`UPDATE account SET balance = 5 WHERE id = ${id}`)]);
      return client.read(tx, id);
    };
    expect(await fenced(readLater)).toBe(0);
  });

  it('fences the right connection if a middleware runs a transaction on the pool before BEGIN', async () => {
    let audits = 0;
    const { client, id, balance, fenced } = await setUp((pool) =>
      withMiddleware({
        async activityStarted({ kind }: { kind: string }) {
          if (kind !== 'transaction') return;
          const other = await pool.connect();
          await other.query('BEGIN');
          await other.query('COMMIT');
          other.release();
          audits += 1;
        },
      }),
    );
    await fenced((tx) => deposit(client, tx, id, 1));
    await expect(fenced((tx) => client.execute(tx, 'COMMIT'))).rejects.toMatchObject({
      code: 'OUTSIDE_TRANSACTION',
    });
    expect([await balance(), audits]).toEqual([1, 3]);
  });

  it('returns the result of a transactional call whose middleware fails after COMMIT', async () => {
    const afterTransaction = jest.fn();
    const { client, idempotency, id, key, balance } = await setUp(() =>
      withMiddleware({
        activityEnded: ({ kind }: { kind: string }) => kind === 'transaction' && afterTransaction(),
      }),
    );
    const pay = () =>
      idempotency.runOnce(key, { transactional: true }, async ({ manager }) => {
        await deposit(client, manager, id, 1);
        afterTransaction.mockRejectedValue(DECLINED);
        return 'paid';
      });
    expect([await pay(), await pay(), await balance()]).toEqual(['paid', 'paid', 1]);
  });

  it('does not send a write that a middleware has delayed beyond the rollback', async () => {
    const [reached, resumed] = [gate(), gate()];
    const { client, id, balance, fenced } = await setUp(() =>
      withMiddleware({ beforeEncode: () => (reached.open(), resumed.opened) }),
    );
    let late: Promise<string> | undefined;
    const work = async (tx: unknown) => {
      late = rejectionOf(client.execute(tx, `UPDATE account SET balance = 1 WHERE id = ${id}`));
      await reached.opened;
      throw DECLINED;
    };
    await expect(fenced(work)).rejects.toBe(DECLINED);
    resumed.open();
    expect([await late, await balance()]).toEqual([expect.stringMatching(TRANSACTION_IS_OVER), 0]);
  });

  it('commits nothing if the work fails while many writes wait for the connection', async () => {
    const { client, id, balance, fenced } = await setUp();
    let writes: PromiseLike<unknown>[] = [];
    const work = async (tx: unknown) => {
      writes = Array.from({ length: 50 }, () => client.write(tx, id, 1));
      await Promise.race(writes);
      throw DECLINED;
    };
    await expect(fenced(work)).rejects.toBe(DECLINED);
    await Promise.allSettled(writes);
    expect(await balance()).toBe(0);
  });
});
