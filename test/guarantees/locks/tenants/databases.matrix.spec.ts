import { AsyncLocalStorage } from 'node:async_hooks';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { type ClientSession, MongoClient } from 'mongodb';
import { Pool, type PoolClient } from 'pg';
import { DataSource, type DataSourceOptions, type EntityManager } from 'typeorm';

import {
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { createLockTables, guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { deferred } from '../../../support/deferred.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
  startPostgres,
  type TestServer,
} from '../../../support/servers/index.js';

interface Database {
  transaction(work: (tx: unknown) => Promise<unknown>): Promise<unknown>;
  write(tx: unknown): Promise<unknown>;
  close(): Promise<void>;
}

const entities = [Invoice, InvoiceLine, Label];
const keys = ['invoice:<id>'];
const SQL = 'UPDATE label SET name = name';

describeWithServers(['postgres', 'mongodb'], 'The databases of tenants', () => {
  const opened = new Opened();
  const current = new AsyncLocalStorage<string>();
  let postgres: TestServer, set: MongoReplicaSet, pool: Pool, client: MongoClient, folder: string;
  let locks: LockService, calls: IdempotencyService;
  let lastId = 0;

  beforeAll(async () => {
    [postgres, set] = await Promise.all([startPostgres(), startMongoReplicaSet()]);
    folder = await mkdtemp(join(tmpdir(), 'tenants-'));
    pool = new Pool({ connectionString: postgres.url });
    client = new MongoClient(set.url);
    await client.db().createCollection('labels');
    const admin = await new DataSource({
      type: 'postgres',
      url: postgres.url,
      entities,
      synchronize: true,
    }).initialize();
    await createLockTables(admin);
    await admin.destroy();
  });
  afterAll(async () => {
    await Promise.all([pool.end(), client.close(), rm(folder, { recursive: true })]);
    await Promise.all([postgres.stop(), set.stop()]);
  });
  beforeEach(() => {
    const options = { namespace: `shop~${(lastId += 1)}`, tenant: () => current.getStore() ?? 'acme' };
    locks = new LockService({ ...options, stores: { default: memoryStore() } });
    calls = new IdempotencyService({ ...options, store: memoryIdempotencyStore(), locks });
    opened.atEnd(() => calls.close().then(() => locks.close(0)));
  });
  afterEach(() => jest.restoreAllMocks());

  async function guarded(
    tenant: string,
    options: DataSourceOptions,
  ): Promise<Database & { source: DataSource }> {
    const source = await new DataSource({ ...options, entities }).initialize();
    if (options.synchronize) await createLockTables(source);
    guardDataSource(source, locks, { tenant });
    return {
      source,
      transaction: (work) => source.transaction(work),
      write: (tx: EntityManager) => tx.query(SQL),
      close: async () => void (source.isInitialized && (await source.destroy())),
    };
  }

  const layers = {
    TypeORM: (tenant: string) => guarded(tenant, { type: 'postgres', url: postgres.url }),
    'TypeORM on SQLite': (tenant: string) =>
      guarded(tenant, {
        type: 'better-sqlite3',
        database: join(folder, `${(lastId += 1)}.db`),
        synchronize: true,
      }),
    FencedDatabase(tenant: string): Database {
      const db = new FencedDatabase({
        adapter: pgAdapter(pool),
        database: pool,
        keys,
        unguardedKeys: keys,
        locks,
        tenant,
      });
      return {
        transaction: (work) => db.transaction(work, { requireLock: false }),
        write: (tx: PoolClient) => tx.query(SQL),
        close: () => db.close(),
      };
    },
    FencedMongoDatabase(tenant: string): Database {
      const db = new FencedMongoDatabase({ database: client, keys, locks, tenant });
      return {
        transaction: (work) => db.transaction(work),
        write: (session: ClientSession) => client.db().collection('labels').insertOne({}, { session }),
        close: () => db.close(),
      };
    },
  };
  type Layer = keyof typeof layers;
  const ALL = Object.keys(layers) as Layer[];

  async function open(layer: Layer, tenant: string): Promise<Database> {
    const database = await layers[layer](tenant);
    opened.atEnd(() => database.close());
    return database;
  }

  const inTransaction = (database: Database, work: (tx: unknown) => Promise<unknown>): Promise<unknown> =>
    locks.withLock('invoice:1', () => database.transaction(work));
  const pay = (database: Database): Promise<unknown> =>
    calls.runOnce(
      `payment:${(lastId += 1)}`,
      {},
      async () => void (await inTransaction(database, (tx) => database.write(tx))),
    );

  it.each(ALL)('add no wrapper, storage or look-up to the calls of others: %s', async (layer) => {
    // Background work, such as a purge, reads contexts too. So only the reads of the measured call count.
    const measured = new AsyncLocalStorage<{ contextReads: number }>();
    const measure = measured.run.bind(measured);
    const { getStore } = AsyncLocalStorage.prototype;
    const run = jest.spyOn(AsyncLocalStorage.prototype, 'run');
    jest.spyOn(AsyncLocalStorage.prototype, 'getStore').mockImplementation(function (this: unknown) {
      const counts = getStore.call(measured);
      if (counts) counts.contextReads += 1;
      return getStore.call(this);
    });
    const qualify = jest.spyOn(locks, 'qualify');
    const acme = await open(layer, 'acme');
    const storages = new Set<unknown>();
    const cost = async (): Promise<object> => {
      await current.run('acme', () => pay(acme));
      for (const storage of run.mock.contexts) storages.add(storage);
      jest.clearAllMocks();
      const counts = { contextReads: 0 };
      await measure(counts, () =>
        calls.runOnce(`note:${(lastId += 1)}`, {}, () => locks.withLock('note:1', () => undefined)),
      );
      const [wrappers, contextReads] = [run.mock.calls.length, counts.contextReads];
      expect(contextReads).toBeGreaterThan(0);
      await pay(acme);
      return { storages: storages.size, wrappers, contextReads, keys: qualify.mock.calls.length };
    };
    const alone = await cost();
    for (const tenant of ['b', 'c', 'd']) await current.run(tenant, pay, await open(layer, tenant));
    expect(await cost()).toEqual(alone);
  });

  it.each(ALL)(
    "tie another tenant's record to their transaction, while a third leaves: %s",
    async (layer) => {
      const [leaving, acme] = [await open(layer, 'leaving'), await open(layer, 'acme')];
      await open(layer, 'other');
      // MongoDB's fence cannot tell whether the call has written, so a rollback counts as its crash.
      const options = layer === 'FencedMongoDatabase' ? ({ onCrash: 'rerun' } as const) : {};
      const book = (work: () => unknown): Promise<unknown> =>
        current.run('other', () => calls.runOnce('book', options, work));
      const failing = inTransaction(acme, async (tx) => {
        await leaving.close();
        await book(() => acme.write(tx).then(() => 'rolled back'));
        throw new Error('Declined');
      });
      await expect(failing).rejects.toThrow('Declined');
      expect(await book(() => 'rerun')).toBe('rerun');
    },
  );

  it.each(ALL.filter((layer) => layer !== 'FencedMongoDatabase'))(
    'retain and resume a lock that has no tenant: %s',
    async (layer) => {
      const acme = await open(layer, 'acme');
      const tokens: number[] = [];
      await acme.transaction(async (transaction) => {
        while (tokens.length < 2)
          await locks.withLock('numbers', { tenant: null, transaction, waitMs: 0 }, ({ token }) =>
            acme.write(transaction).then(() => tokens.push(token)),
          );
      });
      expect(tokens[1]).toBe(tokens[0]);
    },
  );

  it.each(['TypeORM', 'TypeORM on SQLite'] as const)(
    "do not take another tenant's transaction for their own: %s",
    async (layer) => {
      const [acme, other] = [await layers[layer]('acme'), await layers[layer]('other')];
      opened.atEnd(() => Promise.all([acme.close(), other.close()]));
      const invoices = other.source.getRepository(Invoice);
      await calls.runOnce('copy', {}, ({ transaction }) =>
        locks.withLock('invoice:2', { tenant: 'other' }, () =>
          transaction('copy', async () => void (await invoices.save({ id: '2' }))),
        ),
      );
      expect(await invoices.countBy({ id: '2' })).toBe(1);
    },
  );

  it("reject a write that has outlived its transaction, also inside another tenant's transaction", async () => {
    const [acme, other] = [await open('TypeORM on SQLite', 'acme'), await open('TypeORM on SQLite', 'other')];
    const rolledBack = deferred();
    let late: Promise<unknown> | undefined;
    const failing = calls.runOnce('book', {}, ({ transaction }) =>
      transaction('book', (tx) => {
        late = rolledBack.promise.then(() => other.transaction(() => acme.write(tx)));
        throw new Error('Declined');
      }),
    );
    await expect(failing).rejects.toThrow('Declined');
    rolledBack.resolve();
    await expect(late).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
  });

  it('are told only of the replays of their own tenant', async () => {
    const [acme, other] = [await layers.TypeORM('acme'), await layers.TypeORM('other')];
    opened.atEnd(() => Promise.all([acme.close(), other.close()]));
    const invoices = acme.source.getRepository(Invoice);
    const save = (invoice: Partial<Invoice>): Promise<unknown> =>
      locks.withLock('invoice:3', () => invoices.save(invoice));
    const read = (): Promise<Invoice> =>
      calls.runOnce('read', {}, () => invoices.findOneByOrFail({ id: '3' }));
    await save({ id: '3' });
    await read();
    await save({ id: '3', paid: 5 });
    const metadata = other.source.getMetadata(Invoice);
    const { columns } = metadata;
    const get = jest.fn(() => columns);
    Object.defineProperty(metadata, 'columns', { get });
    await expect(save(await read())).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    expect(get).not.toHaveBeenCalled();
  });

  it.each([
    ['a:b~c %', 'a:b~c %'],
    ['e\u0301', '\u00e9'],
    ['0B9E1C52-7F3A-4D11-9A6B-2C5D8E7F1A30', '0b9e1c52-7f3a-4d11-9a6b-2c5d8e7f1a30'],
  ])('are found by each spelling of the name %s', async (name, tenant) => {
    await open('FencedDatabase', name);
    const key = await locks.withLock('invoice:1', { tenant }, ({ qualifiedKey }) => qualifiedKey);
    expect((await pool.query('SELECT FROM lock_fence WHERE key = $1', [key])).rowCount).toBe(1);
  });

  it.each([...ALL, 'a custom fence'] as const)(
    'warn only if they are made under one of their locks: %s',
    async (layer) => {
      const emitted = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
      const create = (): unknown =>
        layer === 'a custom fence'
          ? locks.fences.add({
              raise: () => Promise.resolve(),
              concerns: ({ qualifiedKey }) => qualifiedKey.includes('acme:invoice'),
            })
          : open(layer, 'acme');
      await locks.withLock('sign-up', create);
      await locks.withLock('invoice:1', { tenant: 'other' }, create);
      await opened.service(memoryStore()).withLock('acme:invoice', create);
      expect(warningsIn(emitted, 'FENCE_CREATED_LATE')).toEqual([]);
      await locks.withLock('invoice:1', create);
      expect(warningsIn(emitted, 'FENCE_CREATED_LATE')).toEqual([
        expect.stringMatching(/"invoice:1" of the tenant "acme".*tenants\.md#one-database-per-tenant/),
      ]);
    },
  );
});
