/* Boots applications whose fenced database is unavailable at first. */
import { type DynamicModule, Logger, type Provider } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { PrismaPg } from '@prisma/adapter-pg';
import { MongoClient } from 'mongodb';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';
import {
  FencedDatabase,
  pgAdapter,
  prismaAdapter,
  sequelizeAdapter,
  type TransactionAdapter,
} from 'nestjs-distributed-lock/orm';
import { sqlDatabase, type SqlSource } from 'nestjs-distributed-lock/sql';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { DistributedLockTypeOrmModule, FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';
import { Sequelize } from 'sequelize';
import { DataSource, Entity, PrimaryColumn } from 'typeorm';

import { type DatabaseKind, describeOnDatabases, type TestDatabase } from '../support/databases.js';
import { until } from '../support/eventually.js';
import { describeWithServers, startProxy } from '../support/servers/index.js';
import { startMongoReplicaSet } from '../support/servers/mongodb-server.js';
import type { TcpProxy } from '../support/servers/tcp-proxy.js';
import { databaseAt } from '../support/store-places.js';
import { urlOf } from './bank.js';
import { type Client, driver, kyselyOnPostgresJs, librariesOn, type Library, runsOn } from './libraries.js';
import { generatedPrismaClient } from './prisma-client.js';

interface Database {
  open(): Promise<void>;
  close(): Promise<void>;
  transaction<T>(work: () => T): Promise<T>;
}

type Connect = (url: string) => Promise<Pick<Client, 'adapter' | 'close'>>;
type Create = (locks: LockService) => Database;

@Entity()
@FencedBy('invoice:<id>')
class Invoice {
  @PrimaryColumn('varchar') id!: string;
  @LockTokenColumn() lockToken?: number;
}

const KINDS: DatabaseKind[] = ['postgres', 'mariadb', 'mysql'];
const KEYS = ['account:<id>'];
/** Pools with a short limit for their login. */
const IMPATIENT: Record<'postgres' | 'mysql', Record<string, Connect>> = {
  postgres: {
    pg: async (connectionString) => {
      const pool = new pg.Pool({ connectionString, connectionTimeoutMillis: 300 });
      return { adapter: pgAdapter(pool), close: () => pool.end() };
    },
    'postgres.js': (url) => kyselyOnPostgresJs(`${url}?connect_timeout=1`, 'postgres', 1),
    Prisma: async (connectionString) => {
      const { PrismaClient } = await import(generatedPrismaClient('postgresql'));
      const client = new PrismaClient({
        adapter: new PrismaPg({ connectionString }),
        transactionOptions: { maxWait: 300 },
      });
      return { adapter: prismaAdapter(client), close: () => client.$disconnect() };
    },
  },
  mysql: {
    mysql2: (url) => driver(`${url}?connectTimeout=300`, 'mysql', 1),
    mariadb: async (url) => {
      const options = { logging: false, dialectOptions: { connectTimeout: 300 } } as const;
      const sequelize = new Sequelize(url.replace('mysql:', 'mariadb:'), options);
      return { adapter: sequelizeAdapter(sequelize), close: () => sequelize.close() };
    },
  },
};
const cleanUps: (() => unknown)[] = [];
let waits: string[];

beforeEach(() => {
  waits = [];
  jest.spyOn(Logger.prototype, 'warn').mockImplementation((text: unknown) => {
    if (String(text).includes('STORE_LATE')) waits.push(String(text));
  });
});

afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
  jest.restoreAllMocks();
});

const lockModule = (bootWaitMs = 80_000) =>
  DistributedLockModule.forRoot({
    store: 'memory:',
    tenant: () => 'acme',
    bootWaitMs,
  });

async function boot(imports: DynamicModule[], providers: Provider[] = []) {
  const app = await Test.createTestingModule({ imports, providers }).compile();
  await app.init();
  cleanUps.push(() => app.close());
  return app;
}

/** Boots with the database as a provider, and runs one fenced transaction. */
async function bootAndPay(create: Create, module = lockModule()): Promise<string> {
  const app = await boot([module], [{ provide: 'db', inject: [LockService], useFactory: create }]);
  return app.get(LockService).withLock('account:1', () => app.get<Database>('db').transaction(() => 'paid'));
}

/** A provider that opens databases which Nest does not know, as for tenants. */
function openingAtBoot(open: (locks: LockService) => Promise<unknown>): Provider {
  const useFactory = (locks: LockService) => ({ onApplicationBootstrap: () => open(locks) });
  return { provide: 'tenants', inject: [LockService], useFactory };
}

async function proxyTo(serverUrl: string): Promise<{ proxy: TcpProxy; url: string }> {
  const url = new URL(serverUrl);
  const proxy = await startProxy(Number(url.port));
  cleanUps.push(() => proxy.stop());
  url.port = String(proxy.port);
  return { proxy, url: url.href };
}

/** Ends the fault once the boot has said that it waits. */
async function healedDuring<T>(proxy: TcpProxy, booting: Promise<T>): Promise<T> {
  await Promise.race([booting, until('the boot waits', () => waits.length > 0)]);
  await proxy.heal();
  return booting;
}

function fenced(adapter: TransactionAdapter<unknown>, database: SqlSource, tenant?: string): Create {
  return (locks) => {
    const db = new FencedDatabase({ adapter, database, keys: KEYS, unguardedKeys: KEYS, locks, tenant });
    cleanUps.push(() => db.close());
    return db;
  };
}

describeOnDatabases(KINDS, 'the boot with a fenced database', (start, _dialect, kind) => {
  let database: TestDatabase;
  let direct: string;
  const withTables = (url: string) => sqlDatabase(url, { createTables: true });
  beforeAll(async () => void (direct = urlOf((database = await start()))));
  afterAll(() => database.stop());

  async function adapterAt(url: string, library: Library = driver) {
    const client = await library(url, kind, 2);
    cleanUps.push(() => client.close());
    return client.adapter;
  }

  async function unavailable() {
    const { proxy, url } = await proxyTo(direct);
    proxy.cut();
    return { proxy, adapter: await adapterAt(url), source: withTables(url) };
  }

  it('waits for the database, and says so once', async () => {
    const { proxy, adapter, source } = await unavailable();
    expect(await healedDuring(proxy, bootAndPay(fenced(adapter, source)))).toBe('paid');
    expect(waits).toEqual([expect.stringMatching(/waits up to 80000 ms.*is unavailable.*bootWaitMs/)]);
  });

  const libraries = librariesOn(kind).filter(([name, , kinds]) => kinds.includes(kind) && runsOn(name, kind));
  it.each([['the driver', driver] as const, ...libraries.map(([name, library]) => [name, library] as const)])(
    'waits if only the pool of %s is late',
    async (_name, library) => {
      const { proxy, url } = await proxyTo(direct);
      const adapter = await adapterAt(url, library);
      proxy.cut();
      expect(await healedDuring(proxy, bootAndPay(fenced(adapter, withTables(direct))))).toBe('paid');
    },
  );

  it('calls a login that gets no response a timeout, and waits', async () => {
    const { proxy, url } = await proxyTo(direct);
    proxy.freeze();
    const booting = bootAndPay(fenced(await adapterAt(direct), url));
    expect(await healedDuring(proxy, booting)).toBe('paid');
    expect(waits).toEqual([expect.stringContaining('The login timed out')]);
    expect(waits[0]).not.toMatch(/TLS|unexpectedly/);
  });

  it.each(Object.entries(IMPATIENT[kind === 'postgres' ? 'postgres' : 'mysql']))(
    "calls it a timeout if only the adapter's login gets no response, with %s",
    async (_name, connect) => {
      const { proxy, url } = await proxyTo(direct);
      proxy.freeze();
      const { adapter, close } = await connect(url);
      cleanUps.push(() => proxy.stop().then(close));
      await expect(bootAndPay(fenced(adapter, withTables(direct)), lockModule(0))).rejects.toMatchObject({
        code: 'STORE_UNAVAILABLE',
        message: expect.stringContaining('The login timed out'),
      });
    },
  );

  it("waits for a tenant's database that is opened at boot", async () => {
    const { proxy, adapter, source } = await unavailable();
    const tenants = openingAtBoot((locks) => fenced(adapter, source, 'acme')(locks).open());
    await healedDuring(proxy, boot([lockModule()], [tenants]));
    expect(waits).toHaveLength(1);
  });

  it('gives all tenants one bootWaitMs together', async () => {
    const { adapter, source } = await unavailable();
    const codes: unknown[] = [];
    const tenants = openingAtBoot(async (locks) => {
      for (const tenant of ['a', 'b', 'c'])
        await fenced(
          adapter,
          source,
          tenant,
        )(locks)
          .open()
          .catch(({ code }) => codes.push(code));
    });
    await boot([lockModule(2_000)], [tenants]);
    expect(codes).toEqual(Array(3).fill('STORE_UNAVAILABLE'));
    expect(waits).toHaveLength(1);
  });

  it("does not wait for a tenant's database after the boot", async () => {
    const { adapter, source } = await unavailable();
    const locks = (await boot([lockModule()])).get(LockService);
    const opening = fenced(adapter, source, 'acme')(locks).open();
    await expect(opening).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    expect(waits).toEqual([]);
  });

  it.each([
    ['bootWaitMs: 0', () => lockModule(0)],
    ['LockTesting', () => LockTesting.module()],
  ])('fails at once with %s', async (_name, module) => {
    const { adapter, source } = await unavailable();
    const booting = bootAndPay(fenced(adapter, source), module());
    await expect(booting).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    expect(waits).toEqual([]);
  });

  it('fails at once with a wrong login or a missing table', async () => {
    // The PostgreSQL of the tests asks for no password.
    const login = kind === 'postgres' ? { username: 'nobody' } : { password: 'wrong' };
    const wrong = Object.assign(new URL(direct), login).href;
    const empty = await start();
    cleanUps.push(() => empty.stop());
    await expect(bootAndPay(fenced(await adapterAt(direct), wrong))).rejects.toThrow('rejected the login');
    await expect(bootAndPay(fenced(await adapterAt(wrong), withTables(direct)))).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
    });
    await expect(bootAndPay(fenced(await adapterAt(urlOf(empty)), urlOf(empty)))).rejects.toThrow(
      'The fence table "lock_fence" cannot be used',
    );
    expect(waits).toEqual([]);
  });

  it('waits for the database of a DataSource that was initialized before the outage', async () => {
    const { proxy, url } = await proxyTo(database.place);
    const dataSource = await databaseAt(url, { entities: [Invoice], synchronize: true }).initialize();
    cleanUps.push(() => dataSource.destroy());
    const providers = [{ provide: DataSource, useValue: dataSource }];
    const orm = { module: class Orm {}, global: true, providers, exports: [DataSource] };
    proxy.cut();
    await healedDuring(proxy, boot([orm, lockModule(), DistributedLockTypeOrmModule.forRoot()]));
    expect(waits).toEqual([expect.stringContaining('The database of the DataSource is unavailable')]);
  });
});

describeWithServers(['mongodb'], 'the boot with a FencedMongoDatabase', () => {
  it('waits for the database, unless bootWaitMs is 0', async () => {
    const set = await startMongoReplicaSet();
    cleanUps.push(() => set.stop());
    const { proxy, url } = await proxyTo(`mongodb://127.0.0.1:${set.members[0]?.port}/app`);
    const client = new MongoClient(url, { directConnection: true, serverSelectionTimeoutMS: 2_000 });
    cleanUps.push(() => client.close());
    const create: Create = (locks) => new FencedMongoDatabase({ database: client, keys: KEYS, locks });
    proxy.cut();
    await expect(bootAndPay(create, lockModule(0))).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    expect(waits).toEqual([]);
    expect(await healedDuring(proxy, bootAndPay(create))).toBe('paid');
  });
});
