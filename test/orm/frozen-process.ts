/* A replica with each library. It deposits, and then stops itself in four calls of each. frozen-process.full.spec.ts starts it. */
import { LockService } from 'nestjs-distributed-lock';
import { FencedDatabase, type TransactionAdapter } from 'nestjs-distributed-lock/orm';
import { sqlStore } from 'nestjs-distributed-lock/sql';

import type { DatabaseKind } from '../support/databases.js';
import { type Client, driver, LIBRARIES, type MikroOrmClient } from './libraries.js';

export type Moment = 'before' | 'inside' | 'at the end' | 'without tx';

export interface FrozenOrder {
  readonly url: string;
  readonly kind: DatabaseKind;
  /** Each library makes ten deposits into the account `shared`, and freezes in one for each of `frozen`. */
  readonly libraries: readonly { name: string; shared: number; frozen: { id: number; moment: Moment }[] }[];
}

const { url, kind, libraries } = JSON.parse(process.argv[2]!) as FrozenOrder;
const locks = new LockService({
  stores: { default: sqlStore({ database: url }) },
  defaults: { ttlMs: 600_000, waitMs: 120_000 },
});

console.log = console.error; // Knex logs a broken connection, and the standard output is for the result

const waiting: (() => void)[] = [];

/** The last owner to arrive stops the process. All continue before it can notice anything. */
function freeze(): Promise<void> {
  return new Promise((resolve) => {
    if (waiting.push(resolve) < libraries.flatMap(({ frozen }) => frozen).length) return;
    process.kill(process.pid, 'SIGSTOP');
    for (const resume of waiting) resume();
  });
}

const freezesAtEnd = new Set<unknown>();

/** Freezes after all checks. On MySQL, `FencedDatabase` sends COMMIT, and on PostgreSQL the adapter does. */
function freezingAtEnd(adapter: TransactionAdapter<unknown>): TransactionAdapter<unknown> {
  return {
    transaction: (options, work) =>
      adapter.transaction(options, async (tx, query) => {
        await work(tx, async (sql, parameters) => {
          if (sql === 'COMMIT' && freezesAtEnd.delete(tx)) await freeze();
          return query(sql, parameters);
        });
        if (freezesAtEnd.delete(tx)) await freeze();
      }),
  };
}

/** Returns the write. MikroORM leaves it to the flush. */
async function read(client: Client, tx: unknown, id: number): Promise<() => unknown> {
  if (client.defersWrites) {
    const { orm, Account } = client as MikroOrmClient;
    const account = await orm.em.findOneOrFail(Account, id);
    return () => (account.balance += 1);
  }
  const balance = Number(await client.read(tx, id));
  return () => client.write(tx, id, balance + 1);
}

const replicas = [];
for (const [i, { name, ...accounts }] of libraries.entries()) {
  const client = await (LIBRARIES[name] ?? driver)(url, kind, 3);
  // The successor ends sessions of the first pool. A write without tx could fail on one of them, or hang in postgres.js 3.
  const root = await (LIBRARIES[name] ?? driver)(url, kind, 1);
  const keys = [`account:${i}:<id>`];
  const options = { database: url, keys, unguardedKeys: keys, locks, idleLimitMs: 3_000, poolSize: 1 };
  const db = new FencedDatabase({ adapter: freezingAtEnd(client.adapter), ...options });
  await db.open();
  const deposit = (id: number, moment?: Moment) =>
    locks.withLock(`account:${i}:${id}`, async () => {
      if (moment === 'without tx') return freeze().then(() => root.write(root.main, id, 1));
      if (moment === 'before') await freeze();
      return db.transaction(async (tx) => {
        const write = await read(client, tx, id);
        if (moment === 'inside') await freeze();
        await write();
        if (moment === 'at the end') freezesAtEnd.add(tx);
      });
    });
  replicas.push({ ...accounts, client, root, db, deposit });
}

await Promise.all(
  replicas.flatMap(({ deposit, shared }) => Array.from({ length: 10 }, () => deposit(shared))),
);
const outcomes = await Promise.allSettled(
  replicas.flatMap(({ deposit, frozen }) => frozen.map(({ id, moment }) => deposit(id, moment))),
);
await locks.close(0);
await Promise.all(replicas.flatMap(({ client, root, db }) => [client.close(), root.close(), db.close()]));
process.stdout.write(JSON.stringify(outcomes.map(({ status }) => status)));
