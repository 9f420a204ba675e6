/* Each data layer, with each way that its public API has from a transaction to the connection. */
import { sql as drizzleSql } from 'drizzle-orm';
import * as mysqlCore from 'drizzle-orm/mysql-core';
import * as pgCore from 'drizzle-orm/pg-core';
import knexOf from 'knex';
import { CamelCasePlugin, CompiledQuery, PostgresDialect, sql as kyselySql } from 'kysely';
import type { LockService } from 'nestjs-distributed-lock';
import { FencedDatabase, knexAdapter, type TransactionAdapter } from 'nestjs-distributed-lock/orm';
import {
  FencedBy,
  fencedTransaction,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';
import Cursor from 'pg-cursor';
import { Entity, PrimaryColumn } from 'typeorm';

import type { DatabaseKind } from '../../support/databases.js';
import { databaseAt } from '../../support/store-places.js';
import { type Client, driver, kyselyOn, LIBRARIES, type Library, runsOn } from '../libraries.js';
import {
  ALL_ENTRIES,
  combined,
  drain,
  type Handle,
  MARIADB,
  MARIADB_PROMISE,
  MYSQL2,
  MYSQL2_PROMISE,
  PG,
  sending,
  through,
  update,
  type Ways,
  type Writer,
} from './drivers.js';

export const POOL_SIZE = 2;

export type Work<T = unknown> = (tx: Handle) => Promise<T>;

export interface OpenLayer {
  /** A fenced transaction under the current lock. */
  fenced(work: Work): Promise<unknown>;
  /** A tracked transaction that begins without a lock. */
  outer(work: Work): Promise<unknown>;
  /** The ORM's own transaction. */
  own(work: Work): Promise<unknown>;
  execute(tx: Handle, sql: string): PromiseLike<unknown>;
  close(): Promise<unknown>;
}

export interface Layer {
  runsOn(kind: DatabaseKind): boolean;
  ways(kind: DatabaseKind): Ways;
  open(url: string, kind: DatabaseKind, locks: LockService): Promise<OpenLayer>;
}

function adapted(
  name: string,
  own: (main: Handle, work: Work) => Promise<unknown>,
  ways: Layer['ways'],
  library: Library = LIBRARIES[name]!,
): Layer {
  return {
    runsOn: (kind) => runsOn(name, kind),
    ways,
    async open(url, kind, locks) {
      const client = await library(url, kind, POOL_SIZE);
      const db = new FencedDatabase({
        adapter: client.adapter,
        database: url,
        keys: ['account:<id>'],
        unguardedKeys: ['account:<id>'],
        locks,
      });
      await db.open();
      return {
        fenced: (work) => db.transaction(work),
        outer: (work) => db.transaction(work, { requireLock: false, isolation: 'READ COMMITTED' }),
        own: (work) => own(client.main, work),
        execute: client.execute,
        close: () => db.close().then(() => client.close()),
      };
    },
  };
}

async function ownOfDriver(pool: Handle, work: Work): Promise<unknown> {
  const connection = await (pool instanceof pg.Pool ? pool.connect() : pool.getConnection());
  try {
    await connection.query('BEGIN');
    const result = await work(connection);
    await connection.query('COMMIT');
    return result;
  } catch (error) {
    await connection.query('ROLLBACK');
    throw error;
  } finally {
    connection.release();
  }
}

const ownTransaction = (main: Handle, work: Work) => main.transaction(work);

const driverWays = (kind: DatabaseKind): Ways =>
  kind === 'postgres'
    ? PG
    : combined(
        MYSQL2_PROMISE,
        through('connection', (tx) => tx.connection, MYSQL2),
      );

/** It passes its connection to `watch()`, but also gives it to the work without a guard. */
const carelessAdapter: Library = async (url, kind, size) => {
  const client = await driver(url, kind, size);
  const adapter: TransactionAdapter<Handle> = {
    transaction: (options, work) => {
      let connection: object;
      const watch = (watched: object) => options.watch?.((connection = watched));
      return client.adapter.transaction({ ...options, watch }, (_tx, query) => work(connection, query));
    },
  };
  return { ...client, adapter };
};

const kyselyBuilder: Writer = (view, id) => (balance) =>
  view.updateTable('account').set({ balance }).where('id', '=', id).execute();

function kyselyWays(kind: DatabaseKind): Ways {
  const ofView: Ways = {
    writers: {
      'a builder': kyselyBuilder,
      'raw SQL': sending((view, sql) => kyselySql.raw(sql).execute(view)),
      'executeQuery()': sending((view, sql) => view.executeQuery(CompiledQuery.raw(sql))),
    },
  };
  const compiled = { writers: { 'executeQuery()': ofView.writers['executeQuery()']! } };
  return combined(
    ofView,
    through('withSchema()', (tx) => tx.withSchema('other'), compiled),
    through('withPlugin()', (tx) => tx.withPlugin(new CamelCasePlugin()), compiled),
    through('withTables()', (tx) => tx.withTables(), compiled),
    through('withoutPlugins()', (tx) => tx.withoutPlugins(), ofView),
    {
      writers: {
        // MariaDB has no WITH before an UPDATE.
        ...(kind !== 'mariadb' && {
          'with(), withoutPlugins()': (tx: Handle, id: number) =>
            kyselyBuilder(tx.withRecursive('unused', () => kyselySql`(SELECT 1)`).withoutPlugins(), id),
        }),
        'a builder, stream()': (tx, id) => async (balance) =>
          drain(tx.withoutPlugins().updateTable('account').set({ balance }).where('id', '=', id).stream()),
        'getExecutor(), provideConnection()': sending((tx, sql) =>
          tx.getExecutor().provideConnection((one: Handle) => one.executeQuery(CompiledQuery.raw(sql))),
        ),
      },
      readers: { 'stream()': (tx) => tx.selectFrom('entry').selectAll().orderBy('id').stream() },
    },
  );
}

const kyselyWithCursor: Library = (url, kind, max) => {
  if (kind !== 'postgres') return LIBRARIES['Kysely']!(url, kind, max);
  const pool = new pg.Pool({ connectionString: url, max });
  return kyselyOn(new PostgresDialect({ pool, cursor: Cursor }), pool);
};

function drizzleWays(kind: DatabaseKind): Ways {
  const account: Handle =
    kind === 'postgres'
      ? pgCore.pgTable('account', { balance: pgCore.integer() })
      : mysqlCore.mysqlTable('account', { balance: mysqlCore.int() });
  const builder = (tx: Handle, id: number, balance: unknown) =>
    tx
      .update(account)
      .set({ balance })
      .where(drizzleSql`id = ${id}`);
  const writers: Ways['writers'] = {
    'a builder': (tx, id) => (balance) => builder(tx, id, balance),
    'execute()': sending((tx, sql) => tx.execute(sql)),
    'prepare()': (tx, id) => {
      const statement = builder(tx, id, drizzleSql.placeholder('balance')).prepare(`set_${id}`);
      return (balance) => statement.execute({ balance });
    },
    'a savepoint': sending((tx, sql) => tx.transaction((inner: Handle) => inner.execute(sql))),
  };
  if (kind === 'postgres') return { writers };
  const entry = mysqlCore.mysqlTable('entry', { id: mysqlCore.int() });
  return {
    writers: {
      ...writers,
      'iterator()': (tx, id) => (balance) => drain(builder(tx, id, balance).iterator()),
    },
    // If Drizzle's iterator stops early in a longer result, it never resumes its connection.
    readers: { 'iterator()': (tx) => tx.select().from(entry).orderBy(entry.id).limit(12).iterator() },
  };
}

function knexWays(ofDriver: Ways): Ways {
  const connectionOf = (tx: Handle) => tx.client.acquireConnection();
  const savepoint = (tx: Handle) => tx.transaction();
  return combined(
    {
      writers: {
        'a builder': (tx, id) => (balance) => tx('account').where({ id }).update({ balance }),
        'raw()': sending((tx, sql) => tx.raw(sql)),
        'a savepoint': sending((tx, sql) => tx.transaction((inner: Handle) => inner.raw(sql))),
        'connection()': async (tx, id) => {
          const connection = await connectionOf(tx);
          return (balance) => tx.raw(update(id, balance)).connection(connection);
        },
        'a savepoint, acquireConnection()': async (tx, id) => {
          const inner = await savepoint(tx);
          const connection = await connectionOf(inner);
          await inner.commit();
          return ofDriver.writers['query()']!(connection, id);
        },
      },
      readers: ofDriver === MARIADB ? {} : { 'stream()': (tx) => tx('entry').orderBy('id').stream() },
    },
    through('acquireConnection()', connectionOf, ofDriver),
  );
}

const knexOnMariadb: Library = async (url, _kind, max) => {
  const { hostname: host, port, username: user, pathname } = new URL(url);
  const connection = { host, port: Number(port), user, database: pathname.slice(1), connectTimeout: 30_000 };
  const db = knexOf({ client: 'mariadb', connection, pool: { min: 0, max } });
  const execute = (tx: Handle, sql: string) => tx.raw(sql);
  return { adapter: knexAdapter(db), main: db, execute, close: () => db.destroy() } as unknown as Client;
};

const sequelizeWays = (kind: DatabaseKind): Ways =>
  combined(
    {
      writers: {
        'the option transaction': sending((transaction, sql) =>
          transaction.sequelize.query(sql, { transaction }),
        ),
        'a savepoint': sending((tx, sql) =>
          tx.sequelize.transaction({ transaction: tx }, (transaction: Handle) =>
            tx.sequelize.query(sql, { transaction }),
          ),
        ),
      },
    },
    through(
      'connection',
      (tx) => tx.connection,
      { postgres: PG, mysql: MYSQL2 }[kind as string] ?? MARIADB_PROMISE,
    ),
  );

const ofEntityManager: Ways = {
  writers: {
    'execute()': sending((em, sql) => em.execute(sql)),
    'a savepoint': sending((em, sql) => em.transactional((inner: Handle) => inner.execute(sql))),
    'a fork': (em, id) =>
      sending((fork, sql) => fork.execute(sql))(em.fork({ keepTransactionContext: true }), id),
    'getConnection()': (em, id) => {
      const context = em.getTransactionContext();
      return (balance) => em.getConnection().execute(update(id, balance), [], 'run', context);
    },
  },
};
const ownOfMikroOrm = (em: Handle, work: Work) => em.fork().transactional(work);
const contextOf = (em: Handle) => em.getTransactionContext();

/** The guard needs a fenced entity for the key. The ways write `account` as raw SQL, past any token column. */
@Entity('fenced_row')
@FencedBy('account:<id>')
class FencedRow {
  @PrimaryColumn({ type: 'int' }) id!: number;
  @LockTokenColumn() lockToken!: number;
}

const typeorm: Layer = {
  runsOn: () => true,
  ways(kind) {
    const { writers, readers } = kind === 'postgres' ? PG : MYSQL2;
    const returning = kind === 'postgres' ? ' RETURNING id' : '';
    return combined(
      {
        writers: {
          'query()': sending((manager, sql) => manager.query(sql)),
          'queryRunner, query()': sending((manager, sql) => manager.queryRunner.query(sql)),
          'queryRunner, stream()': sending(async (manager, sql) =>
            drain(await manager.queryRunner.stream(sql + returning)),
          ),
        },
        readers: {
          async *'stream()'(manager) {
            yield* await manager
              .createQueryBuilder()
              .select('id, note')
              .from('entry', 'e')
              .orderBy('id')
              .stream();
          },
          async *'queryRunner, stream()'(manager) {
            yield* await manager.queryRunner.stream(ALL_ENTRIES);
          },
        },
      },
      through('connect()', (manager) => manager.queryRunner.connect(), {
        writers: { 'query()': writers['query()']! },
        readers: kind === 'postgres' ? { COPY: readers!['COPY']! } : {},
      }),
    );
  },
  async open(url, kind, locks) {
    const options = { entities: [FencedRow], synchronize: true, poolSize: POOL_SIZE };
    const place = url.replace('mysql:', `${kind}:`);
    const dataSource = await databaseAt(place, options).initialize();
    const plain = await databaseAt(place, { poolSize: POOL_SIZE }).initialize();
    guardDataSource(dataSource, locks);
    return {
      fenced: (work) => fencedTransaction(work, { dataSource }),
      outer: (work) => dataSource.transaction('READ COMMITTED', work),
      own: (work) => plain.transaction(work),
      execute: (manager, sql) => manager.query(sql),
      close: () => Promise.all([dataSource.destroy(), plain.destroy()]),
    };
  },
};

const ownOfKysely = (db: Handle, work: Work) => db.transaction().execute(work);

export const LAYERS: Readonly<Record<string, Layer>> = {
  'the driver': adapted('the driver', ownOfDriver, driverWays, driver),
  'an adapter without a guard': adapted(
    'an adapter without a guard',
    ownOfDriver,
    (kind) => ({ writers: { 'query()': driverWays(kind).writers['query()']! } }),
    carelessAdapter,
  ),
  Kysely: adapted('Kysely', ownOfKysely, kyselyWays, kyselyWithCursor),
  'Kysely over postgres.js': adapted('Kysely over postgres.js', ownOfKysely, kyselyWays),
  Drizzle: adapted('Drizzle', ownTransaction, drizzleWays),
  'Drizzle over postgres.js': adapted('Drizzle over postgres.js', ownTransaction, drizzleWays),
  Prisma: adapted(
    'Prisma',
    (prisma, work) => prisma.$transaction(work, { timeout: 60_000 }),
    () => ({
      writers: {
        'a model': (tx, id) => (balance) => tx.account.update({ where: { id }, data: { balance } }),
        '$executeRawUnsafe()': sending((tx, sql) => tx.$executeRawUnsafe(sql)),
        '$queryRawUnsafe()': sending((tx, sql) => tx.$queryRawUnsafe(sql)),
        'a savepoint': sending((tx, sql) => tx.$transaction((inner: Handle) => inner.$executeRawUnsafe(sql))),
      },
    }),
  ),
  'Prisma 8': adapted('Prisma 8', ownTransaction, () => {
    const raw = (tx: Handle, sql: string) => tx.raw.sql(Object.assign([sql], { raw: [sql] }));
    const execute = (tx: Handle, sql: string) => tx.execute(raw(tx, sql).affectedCount().build());
    return {
      writers: {
        'a model': (tx, id) => (balance) => tx.orm.public.Account.where({ id }).updateFirst({ balance }),
        'execute()': sending(execute),
        'a savepoint': sending((tx, sql) => tx.transaction((inner: Handle) => execute(inner, sql))),
      },
      readers: {
        'all()': (tx) => tx.orm.public.Account.where((account: Handle) => account.id.lt(0)).all(),
      },
    };
  }),
  Knex: adapted('Knex', ownTransaction, (kind) => knexWays(kind === 'postgres' ? PG : MYSQL2)),
  'Knex over mariadb': {
    ...adapted('Knex', ownTransaction, () => knexWays(MARIADB), knexOnMariadb),
    runsOn: (kind) => kind === 'mariadb',
  },
  Sequelize: adapted('Sequelize', ownTransaction, sequelizeWays),
  'MikroORM 6': adapted('MikroORM 6', ownOfMikroOrm, (kind) =>
    combined(
      ofEntityManager,
      through('its context', contextOf, knexWays({ postgres: PG, mysql: MYSQL2 }[kind as string] ?? MARIADB)),
    ),
  ),
  'MikroORM 7': adapted('MikroORM 7', ownOfMikroOrm, (kind) => {
    return combined(
      ofEntityManager,
      through('its context', contextOf, { writers: kyselyWays(kind).writers }),
      through('getKysely()', (em) => em.getKysely(), { writers: { 'a builder': kyselyBuilder } }),
      {
        writers: {},
        readers: { 'stream()': (em) => em.getConnection().stream(ALL_ENTRIES, [], contextOf(em)) },
      },
    );
  }),
  TypeORM: typeorm,
};
