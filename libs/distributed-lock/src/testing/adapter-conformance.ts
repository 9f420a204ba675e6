// The conformance cases of `TransactionAdapter`. The entry point `/testing` exports them for authors of adapters.

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';

import type { TransactionAdapter } from '../orm/index.js';

/** Gives the conformance cases access to the adapter under test. Each case creates a table, and drops it. */
export interface TransactionAdapterHarness<Tx> {
  /** Its pool must have exactly two connections, so that a case hangs if the adapter keeps one. */
  readonly adapter: TransactionAdapter<Tx>;
  /** `mysql` also stands for MariaDB. */
  readonly dialect: 'postgres' | 'mysql';
  /** Sends raw SQL through `tx`, as the application would. */
  execute(tx: Tx, sql: string): PromiseLike<unknown>;
}

interface AdapterCase {
  readonly name: string;
  /** @throws {AssertionError} the adapter does not meet the requirement */
  readonly run: <Tx>(harness: TransactionAdapterHarness<Tx>) => Promise<void>;
}

type Options = Parameters<TransactionAdapter<unknown>['transaction']>[0];
type Query = Parameters<Parameters<TransactionAdapter<unknown>['transaction']>[1]>[1];
type Work = (execute: (sql: string) => Promise<unknown>, query: Query) => Promise<unknown>;

/** A table with one row, whose column `n` starts at 0. */
interface Counter {
  readonly table: string;
  readonly isPostgres: boolean;
  readonly increment: string;
  readonly transaction: (work: Work, options?: Partial<Options>) => Promise<void>;
  /** Without `query`, it reads in a new transaction. */
  readonly read: (query?: Query) => Promise<number>;
}

/**
 * The requirements of the `TransactionAdapter` interface, for authors of adapters. Run each case against a real server.
 *
 * @example
 * for (const { name, run } of transactionAdapterConformance)
 *   it(name, () => run({ adapter: pgAdapter(pool), dialect: 'postgres', execute: (tx, sql) => tx.query(sql) }));
 */
export const transactionAdapterConformance: readonly AdapterCase[] = [
  adapterCase(
    'runs tx and query in one transaction, and commits it after the work',
    async ({ transaction, increment, read }) => {
      await transaction(async (execute, query) => {
        await execute(increment);
        assert.deepEqual({ inside: await read(query), outside: await read() }, { inside: 1, outside: 0 });
      });
      assert.equal(await read(), 1);
    },
  ),

  adapterCase(
    'rolls back if the work rejects, and does not run it again',
    async ({ transaction, increment, read }) => {
      const conflict = Object.assign(new Error('conflict'), { code: '40001' });
      let runs = 0;
      const fail: Work = async (execute) => {
        runs += 1;
        await execute(increment);
        throw conflict;
      };
      await assert.rejects(transaction(fail));
      assert.deepEqual({ runs, written: await read() }, { runs: 1, written: 0 });
    },
  ),

  adapterCase('begins at the given isolation level', async ({ transaction, increment, read }) => {
    for (const isolation of ['READ COMMITTED', 'REPEATABLE READ'] as const) {
      const readTwice: Work = async (_, query) => {
        const before = await read(query);
        await transaction((execute) => execute(increment));
        assert.equal((await read(query)) - before, isolation === 'READ COMMITTED' ? 1 : 0, isolation);
      };
      await transaction(readTwice, { isolation });
    }
  }),

  adapterCase(
    'sends nothing that the guard rejects, and does not guard query',
    async ({ transaction, increment, read }) => {
      const seen: unknown[] = [];
      const guard = (_send: unknown, sql?: string): never => {
        seen.push(sql);
        throw new Error('rejected by the guard');
      };
      let late!: () => Promise<unknown>;
      const work: Work = async (execute, query) => {
        late = () => execute(increment);
        await assert.rejects(late);
        await query(increment, []);
      };
      await transaction(work, { guard });
      assert.deepEqual(seen, [increment]);
      await assert.rejects(late, 'a statement after the transaction');
      assert.equal(await read(), 1);
    },
  ),

  adapterCase(
    'passes parameters, column names, counts and error codes through query',
    async ({ transaction, table, isPostgres }) => {
      const parameter = isPostgres ? '$1' : '?';
      await transaction(async (_, query) => {
        const text = `$1 ? :name ' \\ €`;
        const { rows } = await query(`SELECT ${parameter} AS some_text`, [text]);
        assert.equal((rows[0] as { some_text?: unknown }).some_text, text);
        const { affectedRows } = await query(`UPDATE ${table} SET n = ${parameter}`, [7]);
        assert.ok(isPostgres || affectedRows === 1, `affectedRows is ${affectedRows}`);
      });
      const duplicate = transaction((_, query) => query(`INSERT INTO ${table} VALUES (1, 0)`, []));
      await assert.rejects(duplicate, { code: isPostgres ? '23505' : 'ER_DUP_ENTRY' });
    },
  ),

  adapterCase(
    'rejects if the server ends the session, and sends nothing on another one',
    async ({ transaction, increment, read, isPostgres }) => {
      const killed: Work = async (execute, query) => {
        await execute(increment);
        const kill = isPostgres ? 'SELECT pg_terminate_backend(pg_backend_pid())' : 'KILL CONNECTION_ID()';
        await Promise.allSettled([query(kill, [])]);
        await read();
        await Promise.allSettled([execute(increment)]);
      };
      await assert.rejects(transaction(killed));
      assert.equal(await read(), 0);
    },
  ),
];

function adapterCase(name: string, check: (counter: Counter) => Promise<void>): AdapterCase {
  return {
    name,
    async run(harness): Promise<void> {
      const counter = counterOn(harness);
      const { transaction, table, read } = counter;
      const send = (sql: string): Promise<void> => transaction((_, query) => query(sql, []));
      await send(`CREATE TABLE ${table} (id int PRIMARY KEY, n int NOT NULL)`);
      try {
        await send(`INSERT INTO ${table} VALUES (1, 0)`);
        await check(counter);
        await transaction(() => read()); // both connections are back in the pool
      } finally {
        await send(`DROP TABLE ${table}`);
      }
    },
  };
}

function counterOn<Tx>(harness: TransactionAdapterHarness<Tx>): Counter {
  const table = `lock_conformance_${randomBytes(6).toString('hex')}`;
  const transaction: Counter['transaction'] = (work, options) =>
    harness.adapter.transaction(
      { isolation: undefined, guard: (send) => send(), ...options },
      async (tx, query) => {
        await work(async (sql) => await harness.execute(tx, sql), query);
      },
    );
  const read: Counter['read'] = async (query) => {
    if (query) return Number(((await query(`SELECT n FROM ${table}`, [])).rows[0] as { n: unknown }).n);
    let n = NaN;
    await transaction(async (_, own) => (n = await read(own)));
    return n;
  };
  const increment = `UPDATE ${table} SET n = n + 1`;
  return { table, isPostgres: harness.dialect === 'postgres', increment, transaction, read };
}
