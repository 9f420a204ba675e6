// An application whose fenced entities have no guard says so, in its log and in its audit.
import { Global, Inject, Module, Scope, type ModuleMetadata, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DataSource, EntitySchema, type DataSourceOptions } from 'typeorm';

import {
  DistributedLockModule,
  IdempotencyKey,
  Idempotent,
  Locked,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import {
  DistributedLockTypeOrmModule,
  guardDataSource,
  lockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';

import { reportOn } from '../../libs/distributed-lock/src/cli/audit.js';
import { databases, type TestDatabase } from '../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';
import { Owners } from '../support/owners.js';

class Billing {
  constructor(@Inject(DataSource) private readonly dataSource: DataSource) {}

  @Locked('invoice:<id>')
  async pay(id: string) {
    await this.dataSource.manager.save(Invoice, { id, status: 'PAID' });
  }
}

class GuardsAtBootstrap {
  constructor(
    @Inject(DataSource) private readonly dataSource: DataSource,
    @Inject(LockService) private readonly locks: LockService,
  ) {}

  onApplicationBootstrap() {
    guardDataSource(this.dataSource, this.locks);
  }
}

const FENCING_IS_OFF = /Fencing is off for Invoice, InvoiceLine: .*DistributedLockTypeOrmModule\.forRoot\(\)/;

let database: TestDatabase;
let dataSource: DataSource;
let logged: string[];

beforeAll(async () => void ({ database } = await Owners.on(await databases.sqlite.start())));
afterAll(() => database.stop());
afterEach(async () => {
  jest.useRealTimers();
  await dataSource.destroy();
});

async function application(
  { imports = [], providers = [] }: ModuleMetadata = {},
  entities: DataSourceOptions['entities'] = [Invoice, InvoiceLine, Label],
  strict?: '0.8' | '1.0',
): Promise<Type> {
  dataSource = await database.connect({ entities });
  @Global()
  @Module({ providers: [{ provide: DataSource, useValue: dataSource }], exports: [DataSource] })
  class Database {}
  @Module({
    imports: [Database, DistributedLockModule.forRoot({ store: 'memory:', strict }), ...imports],
    providers: [Billing, ...providers],
  })
  class Root {}
  return Root;
}

function boot(root: Type) {
  logged = [];
  const record = (message: string) => void (/guard|FencedBy/.test(message) && logged.push(message));
  return NestFactory.createApplicationContext(root, {
    abortOnError: false,
    logger: { log: () => 0, warn: record, error: record },
  });
}

describe('a fenced entity without a guard', () => {
  it('is logged once, when its lock is first acquired', async () => {
    const app = await boot(await application());
    await app.get(LockService).withLock('report', () => undefined);
    expect(logged).toEqual([]);
    await app.get(Billing).pay('1');
    await app.get(Billing).pay('2');
    await app.close();
    expect(logged).toEqual([expect.stringMatching(FENCING_IS_OFF)]);
  });

  it('is logged a minute after the boot if no lock is acquired, also for an entity schema', async () => {
    const columns = { id: { type: String, primary: true }, lockToken: lockTokenColumn('order:<id>') };
    const root = await application({}, [new EntitySchema({ name: 'order', columns })]);
    jest.useFakeTimers({ advanceTimers: true });
    const app = await boot(root);
    jest.advanceTimersByTime(60_000);
    jest.useRealTimers();
    await app.close();
    expect(
      logged.filter((message) => message.startsWith('[GUARD_MISSING] Fencing is off for order:')),
    ).toHaveLength(1);
  });

  it("fails the boot under strict: '1.0'", async () => {
    await expect(boot(await application({}, undefined, '1.0'))).rejects.toThrow(FENCING_IS_OFF);
  });

  it("boots under strict: '0.8', which rejects its lock", async () => {
    const app = await boot(await application({}, undefined, '0.8'));
    await expect(app.get(Billing).pay('1')).rejects.toThrow(FENCING_IS_OFF);
    await app.close();
  });

  it('fails the audit, which does not suggest another @FencedBy', async () => {
    const { text, data, isFine } = await reportOn(await application());
    expect(isFine).toBe(false);
    const warnings = text.split('\n').flatMap((line) => (line.startsWith('- ') ? line.slice(2) : []));
    expect(warnings).toEqual([expect.stringMatching(FENCING_IS_OFF)]);
    expect(data).toMatchObject([
      { method: 'Billing.pay', guards: [], unguarded: ['Invoice', 'InvoiceLine'] },
    ]);
  });
});

describe('a fenced entity with a guard', () => {
  const ways = {
    'the module': () => ({ imports: [DistributedLockTypeOrmModule.forRoot()] }),
    'the module in observing mode': () => ({
      imports: [DistributedLockTypeOrmModule.forRoot({ mode: 'observe' })],
    }),
    'a lifecycle hook': () => ({ providers: [GuardsAtBootstrap] }),
  };

  it.each(Object.entries(ways))('from %s is not logged', async (_, metadata) => {
    const app = await boot(await application(metadata()));
    await app.get(Billing).pay('3');
    await app.close();
    expect(logged).toEqual([]);
  });

  it.each(Object.entries(ways))("from %s boots under strict: '1.0'", async (_, metadata) => {
    const app = await boot(await application(metadata(), undefined, '1.0'));
    await app.get(Billing).pay('4');
    await app.close();
    expect(logged).toEqual([]);
  });

  it.each(Object.entries(ways))('from %s passes the audit', async (_, metadata) => {
    expect(await reportOn(await application(metadata()))).toMatchObject({ isFine: true });
  });

  it('from a call after the boot is not logged', async () => {
    const app = await boot(await application());
    guardDataSource(dataSource, app.get(LockService));
    await app.get(Billing).pay('4');
    await app.close();
    expect(logged).toEqual([]);
  });
});

describe('a DataSource that the boot cannot see', () => {
  const Schema = new EntitySchema<{ id: string; status: string; lockToken: number }>({
    name: 'invoice',
    columns: {
      id: { type: String, primary: true },
      status: { type: String },
      lockToken: lockTokenColumn('invoice:<id>'),
    },
  });

  async function bootScoped({
    isGuarded = false,
    entities = [Invoice, InvoiceLine, Label] as DataSourceOptions['entities'],
  } = {}) {
    dataSource = await database.connect({ entities });
    const useFactory = (locks: LockService) => {
      if (isGuarded) guardDataSource(dataSource, locks);
      return dataSource;
    };
    @Module({
      imports: [DistributedLockModule.forRoot({ store: 'memory:', strict: '1.0' })],
      providers: [Billing, { provide: DataSource, scope: Scope.REQUEST, inject: [LockService], useFactory }],
    })
    class Root {}
    const app = await boot(Root);
    return { app, locks: app.get(LockService) };
  }

  it('is logged once, when it writes a fenced entity under its lock', async () => {
    const { app } = await bootScoped();
    for (const id of ['5', '6']) await (await app.resolve(Billing)).pay(id);
    await app.close();
    expect(logged).toEqual([expect.stringMatching(/GUARD_MISSING.* Invoice.*guardDataSource.*factory/)]);
  });

  it('is logged for an entity schema, and without any provider', async () => {
    const { app, locks } = await bootScoped({ entities: [Schema] });
    await locks.withLock('invoice:7', () => dataSource.manager.update(Schema, '7', { status: 'PAID' }));
    await app.close();
    expect(logged).toEqual([expect.stringContaining('Fencing is off for invoice:')]);
  });

  it('is not logged if its factory guards it, even if its lock was used before', async () => {
    const { app, locks } = await bootScoped({ isGuarded: true });
    await locks.withLock('invoice:8', () => undefined);
    await (await app.resolve(Billing)).pay('8');
    await app.close();
    expect(logged).toEqual([]);
  });

  it("is not logged for a read, a seed, an unfenced entity or another application's lock", async () => {
    const { app, locks } = await bootScoped();
    const { manager } = dataSource;
    const other = new LockService({ stores: { default: memoryStore() } });
    await locks.withLock('seed', () => manager.save(Invoice, { id: '9', status: 'OPEN' }));
    await locks.withLock('invoice:9', () =>
      manager.find(Invoice).then(() => manager.delete(Label, { name: 'none' })),
    );
    await other.withLock('invoice:9', () => manager.delete(Invoice, '9'));
    await Promise.all([app.close(), other.close()]);
    expect(logged).toEqual([]);
  });

  it('is not logged if a guard covers the key, as when a test plays another writer', async () => {
    const app = await boot(await application({ imports: [DistributedLockTypeOrmModule.forRoot()] }));
    const other = await database.connect({ entities: [Schema] });
    await app
      .get(LockService)
      .withLock('invoice:7', () => other.manager.update(Schema, '7', { status: 'VOID' }));
    await Promise.all([app.close(), other.destroy()]);
    expect(logged).toEqual([]);
  });
});

it('the audit does not take an idempotency key for a fence', async () => {
  class Orders {
    constructor(@Inject(DataSource) private readonly dataSource: DataSource) {}

    @Idempotent('order:<id>')
    @Locked('order:<id>')
    async place(id: string, @IdempotencyKey() key?: string) {
      await this.dataSource.manager.save(Label, { name: `${id} ${key}` });
    }
  }
  const root = await application({ imports: [DistributedLockTypeOrmModule.forRoot()], providers: [Orders] });
  expect((await reportOn(root)).text).toMatch(/^- Orders\.place: it writes, and nothing rejects/m);
});

describe('a guard that Nest cannot create', () => {
  beforeEach(async () => {
    dataSource = await database.connect({ entities: [] });
  });

  async function bootWith({ imports = [], providers }: ModuleMetadata): Promise<void> {
    @Module({ imports: [DistributedLockModule.forRoot({ store: memoryStore() }), ...imports], providers })
    class AppModule {}
    const app = await NestFactory.createApplicationContext(AppModule, { logger: false, abortOnError: false });
    await app.close();
  }

  it('asks for forRoot() if the module is imported without it', async () => {
    await expect(bootWith({ imports: [DistributedLockTypeOrmModule] })).rejects.toThrow(
      'write DistributedLockTypeOrmModule.forRoot()',
    );
  });

  it('asks for a global module if the root module provides the DataSource', async () => {
    const booted = bootWith({
      imports: [DistributedLockTypeOrmModule.forRoot()],
      providers: [{ provide: DataSource, useFactory: () => dataSource }],
    });
    await expect(booted).rejects.toThrow('exports of a @Global() module');
    await expect(booted).rejects.not.toThrow('write DistributedLockTypeOrmModule.forRoot()');
  });
});
