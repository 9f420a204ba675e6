/* What Knex, Sequelize and postgres.js add to the shared contract. */
import { AsyncLocalStorage } from 'node:async_hooks';

import type { Knex } from 'knex';
import { CompiledQuery, Kysely } from 'kysely';
import { PostgresJSDialect } from 'kysely-postgres-js';
import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { knexAdapter, kyselyAdapter, mikroOrmAdapter, sequelizeAdapter } from 'nestjs-distributed-lock/orm';
import { Sequelize, type Transaction } from 'sequelize';

import { afterCommitRules } from './after-commit.js';
import { type Bank, deposit, gate } from './bank.js';
import { adapterContract } from './contract.js';
import {
  type Account,
  drizzleOnPostgresJs,
  knex,
  kyselyOnPostgresJs,
  postgresJs,
  sequelize,
} from './libraries.js';

const DECLINED = new Error('declined');

adapterContract('Knex', knex, ['postgres', 'mariadb'], [manualEnds]);
adapterContract('Knex', knex, ['mariadb'], [knexBuilders]);
adapterContract('Sequelize', sequelize, ['postgres', 'mariadb'], [manualEnds, sequelizeFeatures]);
adapterContract('Kysely over postgres.js', kyselyOnPostgresJs, ['postgres'], [dialectFeatures]);
adapterContract('Drizzle over postgres.js', drizzleOnPostgresJs, ['postgres'], [rowCounts]);

it.each<(client: never) => unknown>([knexAdapter, sequelizeAdapter, mikroOrmAdapter])(
  '%p rejects another client',
  (adapter) => {
    for (const client of [undefined, {}, 'url'])
      expect(() => adapter(client as never)).toThrow(`${adapter.name}() needs`);
  },
);

it('loads /orm without any of the libraries', async () => {
  const names = ['knex', 'sequelize', '@mikro-orm/core', 'kysely', 'drizzle-orm', 'postgres', 'mariadb'];
  const loaded: string[] = [];
  for (const name of names) jest.doMock(name, () => loaded.push(name));
  await jest.isolateModulesAsync(async () => void (await import('nestjs-distributed-lock/orm')));
  for (const name of names) jest.dontMock(name);
  expect(loaded).toEqual([]);
});

async function setUp<Tx>(bank: Bank, options?: Parameters<Bank['replica']>[0]) {
  const [replica, account] = [await bank.replica(options), await bank.account()];
  const fenced = (work: (tx: Tx) => unknown) =>
    replica.locks.withLock(account.key, () => replica.db.transaction((tx) => work(tx as Tx)));
  const add = (tx: unknown) => deposit(replica.client, tx, account.id, 1);
  return { ...replica, ...account, fenced, add };
}

function manualEnds(bank: Bank): void {
  it.each(['commit', 'rollback'] as const)('rejects tx.%s(), and returns the connection', async (method) => {
    const { fenced, add, balance } = await setUp<Transaction>(bank, { poolSize: 1 });
    const call = fenced((tx) => add(tx).then(() => Promise.allSettled([tx[method]()])));
    await expect(call).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
    await fenced(add);
    expect(await balance()).toBe(1);
  });

  it('rejects the write of a savepoint that outlives its transaction', async () => {
    const { client, fenced, add, balance } = await setUp(bank);
    const [begun, resume] = [gate(), gate()];
    let late: Promise<unknown> | undefined;
    await fenced((tx) => {
      late = client.nested!(tx, async (inner) => {
        begun.open();
        await resume.opened.then(() => add(inner));
      });
      return begun.opened;
    });
    resume.open();
    await expect(late).rejects.toThrow('its fenced transaction has ended');
    expect(await balance()).toBe(0);
  });
}

function knexBuilders(bank: Bank): void {
  it('runs transacting() and streams in the transaction', async () => {
    const { client, id, fenced } = await setUp<Knex.Transaction>(bank);
    const rows = await fenced(async (tx) => {
      await (client.main as Knex)('account').transacting(tx).where({ id }).update({ balance: 5 });
      return tx('account').where({ id }).stream().toArray();
    });
    expect(rows).toEqual([{ id, balance: 5 }]);
  });
}

function sequelizeFeatures(bank: Bank): void {
  afterCommitRules(bank, (tx, hook) => (tx as Transaction).afterCommit(hook));

  it('commits nothing if afterCommit() gets no function', async () => {
    const { db, locks, key, add, balance } = await setUp(bank);
    const order = async (tx: unknown) => {
      await add(tx);
      (tx as Transaction).afterCommit(Promise.resolve() as never);
    };
    await expect(locks.withLock(key, () => db.transaction(order))).rejects.toThrow('must be a function');
    expect(await balance()).toBe(0);
  });

  it('keeps the record of a committed call if an afterCommit hook fails', async () => {
    const { db, idempotency, client, id, key, add, balance } = await setUp(bank);
    const order = async (tx: unknown) => {
      await idempotency.runOnce(key, {}, () => add(tx));
      (tx as Transaction).afterCommit(
        async () => void (await client.execute(client.main, `INSERT INTO account VALUES (${id}, 0)`)),
      );
    };
    for (let i = 0; i < 2; i += 1)
      await expect(db.transaction(order, { requireLock: false })).rejects.toMatchObject({
        name: 'SequelizeUniqueConstraintError',
      });
    expect(await balance()).toBe(1);
  });

  it('guards the operations that find their transaction by CLS, also after a failure', async () => {
    const storage = new AsyncLocalStorage<Map<string, unknown>>();
    Sequelize.useCLS({
      run: (work: () => void) => storage.run(new Map(storage.getStore()), work),
      bind: AsyncLocalStorage.bind,
      get: (name: string) => storage.getStore()?.get(name),
      set: (name: string, value: unknown) => storage.getStore()?.set(name, value),
    });
    bank.afterTest(async () => Reflect.deleteProperty(Sequelize, '_cls'));
    const { client, fenced, add, balance } = await setUp(bank);
    await fenced(() => add(client.main));
    await expect(fenced(() => client.execute(client.main, 'COMMIT'))).rejects.toMatchObject({
      code: 'OUTSIDE_TRANSACTION',
    });
    const resume = gate();
    let late: Promise<unknown> | undefined;
    const failing = async () => {
      late = resume.opened.then(() => add(client.main));
      await add(client.main);
      throw DECLINED;
    };
    await expect(fenced(failing)).rejects.toBe(DECLINED);
    resume.open();
    await expect(late).rejects.toThrow('rollback has been called');
    expect(await balance()).toBe(1);
  });
}

function dialectFeatures(bank: Bank): void {
  async function dialect() {
    const postgres = await postgresJs(bank.url, 2);
    bank.afterTest(() => postgres.end());
    const db = new Kysely({
      dialect: new PostgresJSDialect({
        postgres,
        onReserveConnection: async (one) =>
          void (await one.executeQuery(CompiledQuery.raw("SET app.amount = '7'"))),
      }),
    });
    return { db, postgres };
  }

  it('keeps onReserveConnection and streams', async () => {
    const { db, postgres } = await dialect();
    const { client, id, fenced } = await setUp<Kysely<{ account: Account }>>(bank, {
      adapter: kyselyAdapter(db, postgres),
    });
    const rows: Account[] = [];
    await fenced(async (tx) => {
      await client.execute(tx, "UPDATE account SET balance = current_setting('app.amount')::int");
      for await (const row of tx.selectFrom('account').selectAll().stream()) rows.push(row);
    });
    expect(rows).toEqual([{ id, balance: 7 }]);
  });

  it('fails to open with another instance than that of the dialect', async () => {
    const adapter = kyselyAdapter((await dialect()).db, (await dialect()).postgres);
    await expect(bank.replica({ adapter })).rejects.toThrow('the postgres.js instance that its dialect uses');
  });
}

function rowCounts(bank: Bank): void {
  it('gives a rerun and a replay the count of an update', async () => {
    const { client, locks, id, key, add, balance } = await setUp(bank);
    const calls = new IdempotencyService({ store: memoryIdempotencyStore(), locks, namespace: 'bank' });
    const notify = jest.fn(() => Promise.resolve()).mockRejectedValueOnce(new Error('down'));
    const reserve = (tx: unknown) => client.write(tx, id, 10) as Promise<{ count: number }>;
    const pay = () =>
      calls.runOnce<{ count: number }>(
        key,
        { around: (run) => locks.withLock(key, run) },
        async ({ transaction }) => {
          const reserved = await transaction('reserve', reserve);
          await notify();
          if (reserved.count > 0) await transaction('book', add);
          return reserved;
        },
      );
    await expect(pay()).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED', cause: { message: 'down' } });
    const [rerun, replay] = [await pay(), await pay()];
    expect([rerun.count, replay.count, await balance()]).toEqual([1, 1, 11]);
  });
}
