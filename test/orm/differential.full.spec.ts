// The same operations run in a library's own transaction and in a fenced one. Results and stored rows must be equal.
import { inspect } from 'node:util';

import { createPool, type PoolOptions } from 'mysql2/promise';
import {
  drizzleAdapter,
  kyselyAdapter,
  mysql2Adapter,
  pgAdapter,
  prismaAdapter,
  type TransactionAdapter,
} from 'nestjs-distributed-lock/orm';
import pg from 'pg';

import { describeOnDatabases } from '../support/databases.js';
import { Bank } from './bank.js';
import { driver } from './libraries.js';
import { createPaymentTableSql, prismaClientAt, type PrismaClient } from './prisma-client.js';

interface Subject<Tx = unknown> {
  readonly adapter: TransactionAdapter<Tx>;
  own(work: (tx: Tx) => Promise<unknown>): Promise<unknown>;
  operations(tx: Tx): Promise<unknown>;
  close(): Promise<void>;
}

type Setup = (url: string, dialect: string) => Promise<Subject>;

/** A copy without the prototype would store the whole number. */
class Card {
  readonly number = '4242424242424242';
  toJSON() {
    return this.number.slice(-4);
  }
}

const subject = <Tx>(typed: Subject<Tx>): Subject => typed;
const AMOUNT = '123456789012345678901234567890.0000000001';
const PAID_AT = new Date(1_700_000_000_123);
const DETAILS = { card: new Card(), at: PAID_AT, list: [1, null] };
const SERIAL = 2n ** 62n;
const PAYMENT = { id: 1, accountId: 1, amount: AMOUNT, details: DETAILS, paidAt: PAID_AT, serial: SERIAL };

const withPg =
  (options: pg.PoolConfig): Setup =>
  async (connectionString) => {
    const pool = new pg.Pool({ connectionString, ...options });
    return subject<pg.PoolClient>({
      adapter: pgAdapter(pool),
      own: async (work) => {
        const client = await pool.connect();
        return work(client).finally(() => client.release());
      },
      operations: async (tx) => {
        await tx.query('INSERT INTO payment VALUES ($1, $2, $3, $4, $5, $6)', Object.values(PAYMENT));
        const text = 'SELECT * FROM payment WHERE id = $1';
        return [
          (await tx.query(text, [1])).rows,
          (await tx.query({ text: 'SELECT * FROM payment', rowMode: 'array' })).rows,
        ];
      },
      close: () => pool.end(),
    });
  };

const withMysql2 =
  (options: PoolOptions): Setup =>
  async (uri) => {
    const pool = createPool({ uri, ...options });
    return subject({
      adapter: mysql2Adapter(pool),
      own: async (work) => {
        const connection = await pool.getConnection();
        return work(connection).finally(() => connection.release());
      },
      operations: async (tx) => {
        const values = Object.values({ ...PAYMENT, details: JSON.stringify(DETAILS) });
        await tx.query('INSERT INTO payment VALUES (?, ?, ?, ?, ?, ?)', values);
        return [(await tx.query('SELECT * FROM payment'))[0], (await tx.execute('SELECT * FROM payment'))[0]];
      },
      close: () => pool.end(),
    });
  };

const withKysely: Setup = async (url, dialect) => {
  const k = await import('kysely');
  const pool = dialect === 'postgres' ? new pg.Pool({ connectionString: url }) : createPool(url).pool;
  const db = new k.Kysely<{ payment: Record<keyof typeof PAYMENT, unknown> }>({
    dialect: pool instanceof pg.Pool ? new k.PostgresDialect({ pool }) : new k.MysqlDialect({ pool }),
    plugins: [new k.CamelCasePlugin(), new k.ParseJSONResultsPlugin(), new k.DeduplicateJoinsPlugin()],
  });
  return subject({
    adapter: kyselyAdapter(db, pool),
    own: (work) => db.transaction().execute(work),
    operations: async (tx) => {
      const select = tx.selectFrom('payment').selectAll();
      return [
        await tx
          .insertInto('payment')
          .values({ ...PAYMENT, details: JSON.stringify(DETAILS) })
          .execute(),
        await select.execute(),
        await tx.executeQuery(select.compile()),
        await k.sql`SELECT paid_at FROM payment`.execute(tx),
      ];
    },
    close: () => db.destroy(),
  });
};

const withDrizzle: Setup = async (url, dialect) => {
  const logged: string[] = [];
  const options = { casing: 'snake_case', logger: { logQuery: (sql: string) => logged.push(sql) } } as const;
  if (dialect === 'postgres') {
    const c = await import('drizzle-orm/pg-core');
    const { drizzle } = await import('drizzle-orm/node-postgres');
    const payment = c.pgTable('payment', {
      id: c.integer(),
      accountId: c.integer(),
      amount: c.numeric(),
      details: c.jsonb(),
      paidAt: c.timestamp({ withTimezone: true }),
      serial: c.bigint({ mode: 'bigint' }),
    });
    const primary = drizzle(new pg.Pool({ connectionString: url }), { ...options, schema: { payment } });
    const db = c.withReplicas(primary, [primary]);
    return subject({
      adapter: drizzleAdapter(db),
      own: (work) => db.transaction(work),
      operations: async (tx) => [
        await tx.transaction((inner) => inner.insert(payment).values(PAYMENT).returning()),
        await tx.query.payment.findMany(),
        logged.splice(0).slice(-5),
      ],
      close: () => primary.$client.end(),
    });
  }
  const c = await import('drizzle-orm/mysql-core');
  const payment = c.mysqlTable('payment', {
    id: c.int(),
    accountId: c.int(),
    amount: c.decimal(),
    details: c.json(),
    paidAt: c.datetime({ fsp: 3 }),
    serial: c.bigint({ mode: 'bigint' }),
  });
  const db = (await import('drizzle-orm/mysql2')).drizzle(createPool(url), options);
  return subject({
    adapter: drizzleAdapter(db),
    own: (work) => db.transaction(work),
    operations: async (tx) => [
      await tx.transaction((inner) => inner.insert(payment).values(PAYMENT)),
      await tx.select().from(payment),
      logged.splice(0).slice(-5),
    ],
    close: () => db.$client.end(),
  });
};

const withPrisma =
  (extend: (client: PrismaClient, seen: string[]) => PrismaClient): Setup =>
  async (url, dialect) => {
    const seen: string[] = [];
    const base = await prismaClientAt(url, dialect);
    const db = extend(base, seen);
    return subject<PrismaClient>({
      adapter: prismaAdapter(db),
      own: (work) => db.$transaction(work),
      operations: async (tx) => {
        seen.length = 0;
        return [
          await tx.$transaction((inner: PrismaClient) => inner.payment.create({ data: PAYMENT })),
          await tx.payment.findMany({ include: { account: true } }),
          await tx.payment.findUnique({ where: { id: 1 } }).account(),
          await tx.$queryRaw`SELECT amount, paid_at FROM payment WHERE id = ${1}`,
          [...seen],
        ];
      },
      close: () => base.$disconnect(),
    });
  };

const extensions = (client: PrismaClient, seen: string[]) =>
  client.$extends({
    result: { payment: { label: { needs: { id: true }, compute: ({ id }: { id: number }) => `#${id}` } } },
    model: {
      payment: {
        findMany(this: { $parent: PrismaClient }, args: object) {
          seen.push('model extension');
          return this.$parent.payment.findMany(args);
        },
      },
    },
    query: {
      $allOperations({
        operation,
        args,
        query,
      }: {
        operation: string;
        args: object;
        query: (args: object) => unknown;
      }) {
        seen.push(operation);
        return query(args);
      },
    },
  });

const ORMS = {
  Kysely: withKysely,
  Drizzle: withDrizzle,
  Prisma: withPrisma((client) => client),
  'Prisma with extensions': withPrisma(extensions),
};

const SETUPS: Record<string, Record<string, Setup>> = {
  postgres: { pg: withPg({}), 'pg with binary rows': withPg({ binary: true } as pg.PoolConfig), ...ORMS },
  mysql: {
    mysql2: withMysql2({}),
    'mysql2 with rowsAsArray': withMysql2({ rowsAsArray: true }),
    'mysql2 with nestTables': withMysql2({ nestTables: true }),
    'mysql2 without typeCast': withMysql2({ typeCast: false }),
    'mysql2 with its own typeCast': withMysql2({ typeCast: (field) => ({ text: field.string('utf8') }) }),
    'mysql2 with strings': withMysql2({ dateStrings: true, supportBigNumbers: true, bigNumberStrings: true }),
    ...ORMS,
  },
};

/** Without the session flags of MySQL: a fenced transaction turns autocommit off. */
const printed = (value: unknown) => inspect(value, { depth: Infinity }).replace(/serverStatus: \d+/g, '');

describeOnDatabases(['postgres', 'mariadb'], 'a fenced transaction', (_, dialect, kind) => {
  const bank = new Bank(kind, driver);
  beforeAll(async () => {
    await bank.admin.query(createPaymentTableSql(dialect));
    await bank.account();
  });
  afterEach(() => bank.admin.query('DELETE FROM payment'));

  it.each(Object.entries(SETUPS[dialect]!))(
    'gives the results and rows of its own: %s',
    async (name, setUp) => {
      const { adapter, own, operations, close } = await setUp(bank.url, dialect);
      bank.afterTest(close);
      const { locks, db, idempotency } = await bank.replica({ adapter });
      const outcomeOf = async (run: Promise<unknown>) => {
        const outcome = printed([await run, await bank.admin.query('SELECT * FROM payment')]);
        await bank.admin.query('DELETE FROM payment');
        return outcome;
      };
      const expected = await outcomeOf(own(operations));
      expect(expected).toContain(AMOUNT);
      expect(await outcomeOf(locks.withLock('account:1', () => db.transaction(operations)))).toBe(expected);
      let inRecord: unknown;
      await idempotency.runOnce(
        name,
        { transactional: true },
        async ({ manager }) => void (inRecord = await operations(manager)),
      );
      expect(await outcomeOf(Promise.resolve(inRecord))).toBe(expected);
    },
  );
});

it('rejects Kysely on a pg pool with binary rows, whose tokens would be corrupt', async () => {
  const { Kysely, PostgresDialect } = await import('kysely');
  const pool = new pg.Pool({ binary: true } as pg.PoolConfig);
  expect(() => kyselyAdapter(new Kysely({ dialect: new PostgresDialect({ pool }) }), pool)).toThrow('binary');
});
