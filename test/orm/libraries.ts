import type * as MikroDecorators from '@mikro-orm/decorators/legacy';
import type * as Mikro from '@mikro-orm/postgresql';
import type { Dialect } from 'kysely';
import { createPool } from 'mysql2/promise';
import {
  drizzleAdapter,
  knexAdapter,
  kyselyAdapter,
  mikroOrmAdapter,
  mysql2Adapter,
  pgAdapter,
  prismaAdapter,
  sequelizeAdapter,
  type TransactionAdapter,
} from 'nestjs-distributed-lock/orm';
import pg from 'pg';

import type { DatabaseKind } from '../support/databases.js';
import { inRotation } from '../support/rotation.js';
import type { Prisma8 } from './prisma-8.js';

/** A database library, with the table `account` accessed in its own way. */
export interface Client<Tx = unknown> {
  readonly adapter: TransactionAdapter<Tx>;
  /** The library's client or pool, outside any transaction. */
  readonly main: unknown;
  /** True if it has a unit of work, so that a call may write without a statement. */
  readonly defersWrites?: boolean;
  read(tx: Tx, id: number): Promise<number | undefined>;
  write(tx: Tx, id: number, balance: number): PromiseLike<unknown>;
  execute(tx: Tx, sql: string): PromiseLike<unknown>;
  nested?(tx: Tx, work: (inner: Tx) => Promise<void>): Promise<void>;
  close(): Promise<void>;
}

export type Library = (url: string, kind: DatabaseKind, poolSize: number) => Promise<Client>;

export interface Account {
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
  const { MysqlDialect, PostgresDialect } = await import('kysely');
  const pool = kind === 'postgres' ? pgPool(url, size) : mysqlPool(url, size).pool;
  const dialect = pool instanceof pg.Pool ? new PostgresDialect({ pool }) : new MysqlDialect({ pool });
  return kyselyOn(dialect, pool);
};

export const kyselyOnPostgresJs: Library = async (url, _kind, size) => {
  const { PostgresJSDialect } = await import('kysely-postgres-js');
  const postgres = await postgresJs(url, size);
  const kyselyClient = await kyselyOn(new PostgresJSDialect({ postgres }), postgres);
  return { ...kyselyClient, close: () => postgres.end({ timeout: 0 }) };
};

export async function postgresJs(url: string, max: number) {
  const { default: postgres } = await import('postgres');
  return postgres(url, {
    max,
    transform: postgres.camel,
    connection: { application_name: '' },
    backoff: () => 0,
    prepare: false, // a prepared COMMIT has no text by which faulty-network.ts could find it
  });
}

export async function kyselyOn(dialect: Dialect, pool: object): Promise<Client> {
  const { CamelCasePlugin, CompiledQuery, Kysely } = await import('kysely');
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
}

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

export const prisma = async (
  url: string,
  kind: DatabaseKind,
  size: number,
  { connectsFirst = false } = {},
): Promise<Client> => {
  const { generatedPrismaClient } = await import('./prisma-client.js');
  const { PrismaClient } = await import(generatedPrismaClient(kind === 'postgres' ? 'postgresql' : 'mysql'));
  const adapter =
    kind === 'postgres'
      ? new (await import('@prisma/adapter-pg')).PrismaPg({ connectionString: url, max: size })
      : new (await import('@prisma/adapter-mariadb')).PrismaMariaDb(
          `${url}?connectionLimit=${size}&connectTimeout=30000`,
          { useTextProtocol: kind === 'mysql' },
        );
  // If this timeout applied to fenced transactions, every test would fail.
  const db = new PrismaClient({ adapter, transactionOptions: { timeout: 1, maxWait: 60_000 } });
  if (connectsFirst) await db.$connect();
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

export const prisma8 =
  (optionsFor: (pool: pg.Pool) => object = () => ({})): Library =>
  async (url, _kind, size) => {
    const { executeRaw, prisma8On } = await import('./prisma-8.js');
    const pool = pgPool(url, size);
    const db = await prisma8On(pool, optionsFor(pool));
    return client({
      adapter: prismaAdapter<Prisma8>(db, pool),
      main: db,
      read: async (tx, id) => (await tx.orm.public.Account.where({ id }).first())?.balance,
      write: (tx, id, balance) => tx.orm.public.Account.where({ id }).updateFirst({ balance }),
      execute: executeRaw,
      nested: (tx, work) => tx.transaction(work),
      close: () => db.close().then(() => pool.end()),
    });
  };

export const drizzleOnPostgresJs: Library = async (url, _kind, size) => {
  const { eq } = await import('drizzle-orm');
  const { pgTable, integer } = await import('drizzle-orm/pg-core');
  const account = pgTable('account', { id: integer(), balance: integer().notNull() });
  const db = (await import('drizzle-orm/postgres-js')).drizzle(await postgresJs(url, size));
  return client({
    adapter: drizzleAdapter(db),
    main: db,
    read: async (tx, id) => (await tx.select().from(account).where(eq(account.id, id)))[0]?.balance,
    write: (tx, id, balance) => tx.update(account).set({ balance }).where(eq(account.id, id)),
    execute: (tx, sql) => tx.execute(sql),
    nested: (tx, work) => tx.transaction(work),
    close: () => db.$client.end({ timeout: 0 }),
  });
};

export const knex: Library = async (connection, kind, max) => {
  const { default: create } = await import('knex');
  const db = create({ client: kind === 'postgres' ? 'pg' : 'mysql2', connection, pool: { min: 0, max } });
  return client({
    adapter: knexAdapter(db),
    main: db,
    read: async (tx, id) => (await tx<Account>('account').where({ id }).first())?.balance,
    write: (tx, id, balance) => tx('account').where({ id }).update({ balance }),
    execute: (tx, sql) => tx.raw(sql),
    nested: (tx, work) => tx.transaction(work),
    close: () => db.destroy(),
  });
};

export const sequelize: Library = async (url, kind, max) => {
  const { DataTypes, Sequelize } = await import('sequelize');
  const dialectOptions = kind === 'mariadb' ? { connectTimeout: 30_000 } : {};
  const db = new Sequelize(url.replace('mysql:', `${kind}:`), {
    logging: false,
    pool: { max },
    dialectOptions,
  });
  const account = db.define(
    'account',
    { balance: DataTypes.INTEGER },
    { freezeTableName: true, timestamps: false },
  );
  const within = <Tx>(tx: Tx) => (tx === db ? {} : { transaction: tx });
  return client({
    adapter: sequelizeAdapter(db),
    main: db,
    read: async (tx, id) => (await account.findByPk(id, within(tx)))?.getDataValue('balance'),
    write: (tx, id, balance) => account.update({ balance }, { where: { id }, ...within(tx) }),
    execute: (tx, sql) => db.query(sql, within(tx)),
    nested: (transaction, work) => db.transaction({ transaction }, work),
    close: () => db.close(),
  });
};

export type MikroOrmPackage = typeof Mikro &
  Pick<typeof MikroDecorators, 'Transactional'> &
  Record<'MySqlDriver' | 'MariaDbDriver', unknown>;

export async function mikroOrmPackage(version: 6 | 7): Promise<MikroOrmPackage> {
  if (version === 6) return (await import('./mikro-orm-6.js')).loadMikroOrm6() as MikroOrmPackage;
  const { MySqlDriver } = await import('@mikro-orm/mysql');
  const { MariaDbDriver } = await import('@mikro-orm/mariadb');
  const { Transactional } = await import('@mikro-orm/decorators/legacy');
  return { ...(await import('@mikro-orm/postgresql')), MySqlDriver, MariaDbDriver, Transactional };
}

/** Version 7 connects at its first statement. Version 6 must be told to wait. */
export async function unconnectedMikroOrm(
  version: 6 | 7,
  entities: Mikro.Options['entities'],
): Promise<Mikro.MikroORM> {
  const { MikroORM } = await mikroOrmPackage(version);
  return MikroORM.init({ dbName: 'unused', entities, ...(version === 6 && { connect: false }) });
}

export interface MikroOrmClient extends Client<Mikro.EntityManager> {
  readonly orm: Mikro.MikroORM;
  readonly Account: Mikro.EntitySchema<Account>;
}

let mikroOrms = 0;

/** Its reads and writes are statements, as the shared contract expects. mikro-orm.full.spec.ts tests the unit of work. */
export const mikroOrm =
  (version: 6 | 7) =>
  async (clientUrl: string, kind: DatabaseKind, max: number): Promise<MikroOrmClient> => {
    const { EntitySchema, MikroORM, PostgreSqlDriver, MySqlDriver, MariaDbDriver } =
      await mikroOrmPackage(version);
    const Account = new EntitySchema<Account>({
      name: 'Account',
      properties: { id: { type: 'number', primary: true }, balance: { type: 'number' } },
    });
    // MikroORM passes no parameter of its URL to the driver.
    const timeoutMs = new URL(clientUrl).searchParams.get('query_timeout');
    const timeout = timeoutMs ? { query_timeout: Number(timeoutMs) } : {};
    const orm: Mikro.MikroORM = await Object.getPrototypeOf(MikroORM).init({
      driver: kind === 'postgres' ? PostgreSqlDriver : kind === 'mysql' ? MySqlDriver : MariaDbDriver,
      clientUrl,
      driverOptions: version === 6 ? { connection: timeout } : timeout,
      entities: [Account],
      pool: { min: 0, max },
      ensureDatabase: false,
      contextName: `replica ${(mikroOrms += 1)}`, // or one replica would find the transaction of another in its context
    });
    return {
      orm,
      Account,
      adapter: mikroOrmAdapter(orm),
      main: orm.em.fork(),
      defersWrites: true,
      read: async (em, id) => (await em.findOne(Account, id, { disableIdentityMap: true }))?.balance,
      write: (em, id, balance) => em.nativeUpdate(Account, id, { balance }),
      execute: (em, sql) => em.execute(sql),
      nested: (em, work) => em.transactional(work),
      close: () => orm.close(),
    };
  };

/** Every library with an adapter, besides the plain drivers. A new entry runs in all shared specs. */
export const LIBRARIES: Readonly<Record<string, Library>> = {
  Kysely: kysely,
  Drizzle: drizzle,
  Prisma: prisma,
  'Prisma 8': prisma8(),
  Knex: knex,
  Sequelize: sequelize,
  'MikroORM 6': mikroOrm(6),
  'MikroORM 7': mikroOrm(7),
  'Kysely over postgres.js': kyselyOnPostgresJs,
  'Drizzle over postgres.js': drizzleOnPostgresJs,
};

export function runsOn(name: string, kind: DatabaseKind): boolean {
  return kind === 'postgres' || !(name.endsWith('postgres.js') || name === 'Prisma 8');
}

/** The name of each library, the library, and those of `kinds` that it runs on. In CI, they take turns on MariaDB and MySQL. */
export function librariesOn(...kinds: DatabaseKind[]): [string, Library, DatabaseKind[]][] {
  const onMySql = inRotation(
    Object.keys(LIBRARIES).filter((name) => runsOn(name, 'mysql')),
    3,
  );
  return Object.entries(LIBRARIES).map(([name, library]) => [
    name,
    library,
    kinds.filter((kind) => kind === 'postgres' || onMySql.includes(name)),
  ]);
}
