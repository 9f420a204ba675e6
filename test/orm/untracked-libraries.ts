// How each ORM begins, passes and uses a transaction of its own.
import type { EntityManager } from '@mikro-orm/postgresql';
import { createNamespace, destroyNamespace } from 'cls-hooked';
import { drizzle } from 'drizzle-orm/node-postgres';
import { drizzle as drizzleOnPostgresJs } from 'drizzle-orm/postgres-js';
import knex, { type Knex } from 'knex';
import { Kysely, PostgresDialect, type Transaction as KyselyTransaction } from 'kysely';
import {
  drizzleAdapter,
  type DrizzleTransaction,
  knexAdapter,
  kyselyAdapter,
  mikroOrmAdapter,
  prismaAdapter,
  sequelizeAdapter,
} from 'nestjs-distributed-lock/orm';
import pg from 'pg';
import postgres from 'postgres';
import { Sequelize, type Transaction } from 'sequelize';

import { READ, type Row, typed, writeSql } from '../guarantees/transactions/untracked/table.js';
import { mikroOrmPackage } from './libraries.js';
import { type PrismaClient, prismaClientAt } from './prisma-client.js';
import { executeRaw, type Prisma8, prisma8On } from './prisma-8.js';

interface Account {
  id: number;
  balance: number;
}

const mikroOrm = (version: 6 | 7): Row => ({
  library: 'MikroORM',
  isAmbient: true,
  tracker: 'mikroOrmAdapter',
  async connect({ place }) {
    const { EntitySchema, MikroORM } = await mikroOrmPackage(version);
    const schema = new EntitySchema<Account>({
      name: 'Account',
      properties: { id: { type: 'number', primary: true }, balance: { type: 'number' } },
    });
    const root = await MikroORM.init({ clientUrl: place, entities: [schema] });
    return typed<EntityManager>({
      root,
      begin: (work) => root.em.fork().transactional(work),
      read: async (em) => (await em.findOneOrFail(schema, 1)).balance,
      // As is usual in MikroORM, the transaction flushes the change at its end.
      write: async (em, balance) => em.assign(await em.findOneOrFail(schema, 1), { balance }),
      derive: (em, work) => em.transactional((inner) => work(inner.fork({ keepTransactionContext: true }))),
      clear: (em) => em.flush().then(() => em.clear()),
      repositoryOf: (em) => em.getRepository(schema),
      adapter: () => mikroOrmAdapter(root),
      close: () => root.close(),
    });
  },
});

const kysely = (isControlled: boolean): Row => ({
  library: 'Kysely',
  needsArgument: !isControlled,
  hidesEnd: !isControlled,
  tracker: 'kyselyAdapter',
  async connect({ place }) {
    const pool = new pg.Pool({ connectionString: place });
    const root = new Kysely<{ account: Account }>({ dialect: new PostgresDialect({ pool }) });
    return typed<KyselyTransaction<{ account: Account }>>({
      root,
      async begin(work) {
        if (!isControlled) return root.transaction().execute(work);
        const tx = await root.startTransaction().execute();
        await work(tx).catch(async (error: unknown) => {
          await tx.rollback().execute();
          throw error;
        });
        await tx.commit().execute();
      },
      read: async (tx) => (await tx.selectFrom('account').selectAll().executeTakeFirstOrThrow()).balance,
      write: (tx, balance) => tx.updateTable('account').set({ balance }).execute(),
      derive: (tx, work) => work(tx.withSchema('public')),
      adapter: () => kyselyAdapter(root, pool),
      close: () => root.destroy(),
    });
  },
});

export const OTHER_LIBRARIES: Record<string, Row> = {
  Prisma: {
    library: 'Prisma',
    tracker: 'prismaAdapter',
    async connect({ place }) {
      const root = await prismaClientAt(place, 'postgres');
      return typed<PrismaClient>({
        root,
        begin: (work) => root.$transaction(work),
        read: async (tx) => (await tx.account.findFirst()).balance,
        write: (tx, balance) => tx.account.updateMany({ data: { balance } }),
        derive: (tx, work) => tx.$transaction(work),
        adapter: () => prismaAdapter(root),
        close: () => root.$disconnect(),
      });
    },
  },
  'Prisma 8': {
    library: 'Prisma',
    tracker: 'prismaAdapter',
    async connect({ place }) {
      const pool = new pg.Pool({ connectionString: place });
      const root = await prisma8On(pool);
      return typed<Prisma8>({
        root,
        begin: (work) => root.transaction(work),
        read: async (tx) => (await tx.orm.public.Account.first()).balance,
        write: (tx, balance) => executeRaw(tx, writeSql(balance)),
        derive: (tx, work) => tx.transaction(work),
        adapter: () => prismaAdapter(root, pool),
        close: () => pool.end(),
      });
    },
  },
  Drizzle: {
    library: 'Drizzle',
    needsArgument: true,
    hidesEnd: true,
    tracker: 'drizzleAdapter',
    async connect({ place }) {
      const root = drizzle(place);
      return typed<DrizzleTransaction<typeof root>>({
        root,
        begin: (work) => root.transaction(work),
        read: async (tx) => Number((await tx.execute(READ)).rows[0]?.['balance']),
        write: (tx, balance) => tx.execute(writeSql(balance)),
        derive: (tx, work) => tx.transaction(work),
        adapter: () => drizzleAdapter(root),
        close: () => root.$client.end(),
      });
    },
  },
  'Drizzle over postgres.js': {
    library: 'Drizzle',
    needsArgument: true,
    hidesEnd: true,
    tracker: 'drizzleAdapter',
    async connect({ place }) {
      const root = drizzleOnPostgresJs(postgres(place));
      return typed<DrizzleTransaction<typeof root>>({
        root,
        begin: (work) => root.transaction(work),
        read: async (tx) => Number((await tx.execute(READ))[0]?.['balance']),
        write: (tx, balance) => tx.execute(writeSql(balance)),
        derive: (tx, work) => tx.transaction(work),
        adapter: () => drizzleAdapter(root),
        close: () => root.$client.end(),
      });
    },
  },
  "Kysely's transaction()": kysely(false),
  "Kysely's startTransaction()": kysely(true),
  'postgres.js': {
    library: 'postgres.js',
    needsArgument: true,
    hidesEnd: true,
    async connect({ place }) {
      const root = postgres(place);
      return typed<postgres.TransactionSql>({
        root,
        begin: (work) => root.begin(work),
        read: async (sql) => (await sql.unsafe(READ))[0]?.['balance'],
        write: (sql, balance) => sql.unsafe(writeSql(balance)),
        close: () => root.end(),
      });
    },
  },
  Knex: {
    library: 'Knex',
    tracker: 'knexAdapter',
    async connect({ place }) {
      const root = knex({ client: 'pg', connection: place });
      return typed<Knex.Transaction>({
        root,
        begin: (work) => root.transaction(work),
        read: async (trx) => (await trx('account').first()).balance,
        write: (trx, balance) => trx('account').update({ balance }),
        derive: (trx, work) => trx.transaction(work),
        adapter: () => knexAdapter(root),
        close: () => root.destroy(),
      });
    },
  },
  'MikroORM 6': mikroOrm(6),
  'MikroORM 7': mikroOrm(7),
  Sequelize: {
    library: 'Sequelize',
    isAmbient: true,
    tracker: 'sequelizeAdapter',
    async connect({ place }) {
      Sequelize.useCLS(createNamespace('sequelize'));
      const root = new Sequelize(place, { logging: false });
      return typed<Transaction>({
        root,
        begin: (work) => root.transaction(work),
        read: async (transaction) =>
          Number((await root.query(READ, { transaction, plain: true }))?.['balance']),
        write: (transaction, balance) => root.query(writeSql(balance), { transaction }),
        derive: (transaction, work) => root.transaction({ transaction }, work),
        adapter: () => sequelizeAdapter(root),
        close: () => root.close().finally(() => destroyNamespace('sequelize')),
      });
    },
  },
};
