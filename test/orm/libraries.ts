import { join } from 'node:path';

import { createPool } from 'mysql2/promise';
import {
  drizzleAdapter,
  kyselyAdapter,
  mysql2Adapter,
  pgAdapter,
  prismaAdapter,
  type TransactionAdapter,
} from 'nestjs-distributed-lock/orm';
import pg from 'pg';

import type { DatabaseKind } from '../support/databases.js';
import { generatedPrismaClient } from './prisma-client.js';

/** A database library, with the table `account` accessed in its own way. */
export interface Client<Tx = unknown> {
  readonly adapter: TransactionAdapter<Tx>;
  /** The library's client or pool, outside any transaction. */
  readonly main: unknown;
  read(tx: Tx, id: number): Promise<number | undefined>;
  write(tx: Tx, id: number, balance: number): PromiseLike<unknown>;
  execute(tx: Tx, sql: string): PromiseLike<unknown>;
  nested?(tx: Tx, work: (inner: Tx) => Promise<void>): Promise<void>;
  close(): Promise<void>;
}

export type Library = (url: string, kind: DatabaseKind, poolSize: number) => Promise<Client>;

interface Account {
  id: number;
  balance: number;
}

const client = <Tx>(typed: Client<Tx>): Client => typed;
// No error listeners here: an ended session must not crash an application that has none.
const pgPool = (url: string, max: number) => new pg.Pool({ connectionString: url, max });
const mysqlPool = (uri: string, connectionLimit: number) => createPool({ uri, connectionLimit });

export const driver: Library = async (url, kind, size) => {
  if (kind === 'postgres') {
    const pool = pgPool(url, size);
    return client({
      adapter: pgAdapter(pool),
      main: pool,
      read: async (tx, id) =>
        (await tx.query<Account>('SELECT * FROM account WHERE id = $1', [id])).rows[0]?.balance,
      write: (tx, id, balance) => tx.query('UPDATE account SET balance = $1 WHERE id = $2', [balance, id]),
      execute: (tx, sql) => tx.query(sql),
      close: () => pool.end(),
    });
  }
  const pool = mysqlPool(url, size);
  return client({
    adapter: mysql2Adapter(pool),
    main: pool,
    read: async (tx, id) =>
      ((await tx.query('SELECT * FROM account WHERE id = ?', [id]))[0] as Account[])[0]?.balance,
    write: (tx, id, balance) => tx.execute('UPDATE account SET balance = ? WHERE id = ?', [balance, id]),
    execute: (tx, sql) => tx.query(sql),
    close: () => pool.end(),
  });
};

export const kysely: Library = async (url, kind, size) => {
  const { CamelCasePlugin, CompiledQuery, Kysely, MysqlDialect, PostgresDialect } = await import('kysely');
  const pool = kind === 'postgres' ? pgPool(url, size) : mysqlPool(url, size).pool;
  const dialect = pool instanceof pg.Pool ? new PostgresDialect({ pool }) : new MysqlDialect({ pool });
  const db = new Kysely<{ account: Account }>({ dialect, plugins: [new CamelCasePlugin()] });
  return client({
    adapter: kyselyAdapter(db, pool),
    main: db,
    read: async (tx, id) =>
      (await tx.selectFrom('account').selectAll().where('id', '=', id).executeTakeFirst())?.balance,
    write: (tx, id, balance) => tx.updateTable('account').set({ balance }).where('id', '=', id).execute(),
    execute: (tx, sql) => tx.executeQuery(CompiledQuery.raw(sql)),
    close: () => db.destroy(),
  });
};

export const drizzle: Library = async (url, kind, size) => {
  const { eq } = await import('drizzle-orm');
  if (kind === 'postgres') {
    const { pgTable, integer } = await import('drizzle-orm/pg-core');
    const account = pgTable('account', { id: integer(), balance: integer().notNull() });
    const db = (await import('drizzle-orm/node-postgres')).drizzle(pgPool(url, size));
    return client({
      adapter: drizzleAdapter(db),
      main: db,
      read: async (tx, id) => (await tx.select().from(account).where(eq(account.id, id)))[0]?.balance,
      write: (tx, id, balance) => tx.update(account).set({ balance }).where(eq(account.id, id)),
      execute: (tx, sql) => tx.execute(sql),
      nested: (tx, work) => tx.transaction(work),
      close: () => db.$client.end(),
    });
  }
  const { mysqlTable, int } = await import('drizzle-orm/mysql-core');
  const account = mysqlTable('account', { id: int(), balance: int().notNull() });
  const db = (await import('drizzle-orm/mysql2')).drizzle(mysqlPool(url, size));
  return client({
    adapter: drizzleAdapter(db),
    main: db,
    read: async (tx, id) => (await tx.select().from(account).where(eq(account.id, id)))[0]?.balance,
    write: (tx, id, balance) => tx.update(account).set({ balance }).where(eq(account.id, id)),
    execute: (tx, sql) => tx.execute(sql),
    nested: (tx, work) => tx.transaction(work),
    close: () => db.$client.end(),
  });
};

/** The generated types exist only at run time. The recipe's test compiles against them. */
interface PrismaTx {
  account: { findUnique(args: object): Promise<Account | null>; update(args: object): Promise<Account> };
  $transaction(work: (inner: PrismaTx) => Promise<void>): Promise<void>;
  $executeRawUnsafe(sql: string): Promise<number>;
}

export const prisma: Library = async (url, kind, size) => {
  const { PrismaClient } = await import(
    join(generatedPrismaClient(kind === 'postgres' ? 'postgresql' : 'mysql'), 'client.ts')
  );
  const adapter =
    kind === 'postgres'
      ? new (await import('@prisma/adapter-pg')).PrismaPg({ connectionString: url, max: size })
      : new (await import('@prisma/adapter-mariadb')).PrismaMariaDb(
          `${url}?connectionLimit=${size}&connectTimeout=30000`,
          { useTextProtocol: kind === 'mysql' },
        );
  // If this timeout applied to fenced transactions, every test would fail.
  const db = new PrismaClient({ adapter, transactionOptions: { timeout: 1, maxWait: 60_000 } });
  return client({
    adapter: prismaAdapter<PrismaTx>(db),
    main: db,
    read: async (tx, id) => (await tx.account.findUnique({ where: { id } }))?.balance,
    write: (tx, id, balance) => tx.account.update({ where: { id }, data: { balance } }),
    execute: (tx, sql) => tx.$executeRawUnsafe(sql),
    nested: (tx, work) => tx.$transaction(work),
    close: () => db.$disconnect(),
  });
};
