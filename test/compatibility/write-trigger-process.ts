/* A replica with `FencedDatabase`, on any release that has it. write-trigger.full.spec.ts starts it. */
import { createPool } from 'mysql2/promise';
import { LockService, memoryStore } from 'nestjs-distributed-lock';
import {
  FencedDatabase,
  mysql2Adapter,
  pgAdapter,
  type TransactionAdapter,
} from 'nestjs-distributed-lock/orm';
import { sqlDatabase } from 'nestjs-distributed-lock/sql';
import { installWriteTriggerSql } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';

type Adapter = TransactionAdapter<{ query(sql: string): Promise<unknown> }>;

const commands = {
  triggerSql: installWriteTriggerSql,

  /** Deposits under an outer lock, and then under an inner one. Returns how many statements the library added to each. */
  async deposit(url: string, id: number): Promise<number[]> {
    const pool = url.startsWith('postgres') ? new pg.Pool({ connectionString: url }) : createPool(url);
    const real: Adapter = pool instanceof pg.Pool ? pgAdapter(pool) : mysql2Adapter(pool);
    const counts: number[] = [];
    const adapter: Adapter = {
      async transaction(options, work) {
        let count = 0;
        await real.transaction(options, (tx, query) => work(tx, (...args) => ((count += 1), query(...args))));
        counts.push(count);
      },
    };
    const locks = new LockService({
      stores: { default: memoryStore() },
      defaults: { ttlMs: 120_000 },
    });
    const db = new FencedDatabase({
      adapter,
      database: sqlDatabase(url, { createTables: true }),
      keys: ['account:<id>'],
      // The spec also runs without a trigger.
      unguardedKeys: ['account:<id>'],
      locks,
    });
    const [key, sql] = [`account:${id}`, `UPDATE account SET balance = balance + 1 WHERE id = ${id}`];
    try {
      await db.open();
      await locks.withLock(key, () => db.transaction((tx) => tx.query(sql)));
      await db.transaction((tx) => locks.withLock(key, () => tx.query(sql)), {
        requireLock: false,
        isolation: 'READ COMMITTED',
      });
      return counts.slice(-2);
    } finally {
      await Promise.all([locks.close(0), db.close(), pool.end()]);
    }
  },
};
export type Commands = typeof commands;

process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  Promise.resolve(Reflect.apply(commands[name], undefined, args)).then(
    (value) => process.send?.({ value }),
    (error: unknown) => process.send?.({ error: String(error) }),
  );
});
