// The only DataSource of an application is guarded. Otherwise, fenced entities without a guard fail the boot and the audit.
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
  unfenced,
} from 'nestjs-distributed-lock/typeorm';

import { reportOn } from '../../libs/distributed-lock/src/operations/cli/audit.js';
import { databases, type TestDatabase } from '../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';
import { elsewhere, Owners } from '../support/owners.js';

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
    @Inject(LockService) protected readonly locks: LockService,
  ) {}

  async onApplicationBootstrap() {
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
  await dataSource.destroy();
});

async function application(
  { imports = [], providers = [] }: ModuleMetadata = {},
  entities: DataSourceOptions['entities'] = [Invoice, InvoiceLine, Label],
): Promise<Type> {
  dataSource = await database.connect({ entities });
  @Global()
  @Module({ providers: [{ provide: DataSource, useValue: dataSource }], exports: [DataSource] })
  class Database {}
  @Module({
    imports: [Database, DistributedLockModule.forRoot({ store: 'memory:' }), ...imports],
    providers: [Billing, ...providers],
  })
  class Root {}
  return Root;
}

/** With a second DataSource, nothing is guarded unasked. */
async function applicationOfTwo(
  { providers = [] }: ModuleMetadata = {},
  entities?: DataSourceOptions['entities'],
) {
  const second = { provide: 'reports', useValue: await database.connect({ entities: [] }) };
  return application({ providers: [second, ...providers] }, entities);
}

function boot(root: Type) {
  logged = [];
  const record = (message: string) => void (/guard|FencedBy/.test(message) && logged.push(message));
  return NestFactory.createApplicationContext(root, {
    abortOnError: false,
    logger: { log: () => 0, warn: record, error: record },
  });
}

describe('a fenced entity without a guard, in one of two DataSources', () => {
  it('fails the boot', async () => {
    await expect(boot(await applicationOfTwo())).rejects.toThrow(FENCING_IS_OFF);
  });

  it('fails the boot also as an entity schema', async () => {
    const columns = { id: { type: String, primary: true }, lockToken: lockTokenColumn('order:<id>') };
    const root = await applicationOfTwo({}, [new EntitySchema({ name: 'order', columns })]);
    await expect(boot(root)).rejects.toThrow('Fencing is off for order:');
  });

  it('has its lock rejected until a lifecycle hook adds the guard', async () => {
    const outcomes: unknown[] = [];
    class LocksEarly extends GuardsAtBootstrap {
      override async onApplicationBootstrap() {
        for (const key of ['report', 'invoice:1'])
          outcomes.push(await this.locks.withLock(key, () => 'ran').catch(String));
        await super.onApplicationBootstrap();
      }
    }
    await (await boot(await applicationOfTwo({ providers: [LocksEarly] }))).close();
    expect(outcomes).toEqual(['ran', expect.stringMatching(FENCING_IS_OFF)]);
  });

  it('fails the audit, which does not suggest another @FencedBy', async () => {
    const { text, data, isFine } = await reportOn(await applicationOfTwo());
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
    'forRoot() alone': () => ({}),
    'the module': () => ({ imports: [DistributedLockTypeOrmModule.forRoot()] }),
    'the module in observing mode': () => ({
      imports: [DistributedLockTypeOrmModule.forRoot({ mode: 'observe' })],
    }),
    'a lifecycle hook': () => ({ providers: [GuardsAtBootstrap] }),
  };

  it.each(Object.entries(ways))('from %s boots, and is not logged', async (_, metadata) => {
    const app = await boot(await application(metadata()));
    await app.get(Billing).pay('3');
    await app.close();
    expect(logged).toEqual([]);
  });

  it.each(Object.entries(ways))('from %s passes the audit', async (_, metadata) => {
    expect(await reportOn(await application(metadata()))).toMatchObject({ isFine: true });
  });

  it('from forRoot() alone is shown by the audit', async () => {
    const { data } = await reportOn(await application());
    const withModule = await reportOn(await application(ways['the module']()));
    expect(data).toEqual(withModule.data);
    expect(JSON.stringify(data)).toMatch(/"guards":\[[^\]]*Invoice/);
  });

  /** The boot cannot tell that this provider calls `guardDataSource()`. */
  class GuardsThroughParent extends GuardsAtBootstrap {}

  it.each<[string, Type[]]>([
    ['forRoot() alone', []],
    ['a lifecycle hook', [GuardsAtBootstrap]],
    ['an inherited lifecycle hook', [GuardsThroughParent]],
  ])('from %s rejects a stale write', async (name, providers) => {
    const app = await boot(await application({ providers }));
    const [locks, id] = [app.get(LockService), name.replaceAll(/\W/g, '')];
    await app.get(Billing).pay(id);
    const stale = locks.withLock(`invoice:${id}`, async ({ key, token }) => {
      await elsewhere(() => locks.forceRelease(key, { token, reason: 'a successor begins' }));
      await dataSource.manager.update(Invoice, { id }, { status: 'VOID' });
    });
    await expect(stale).rejects.toMatchObject({ code: expect.stringMatching(/^(?:FENCED_OUT|LEASE_LOST)$/) });
    await expect(dataSource.manager.update(Invoice, { id }, { status: 'VOID' })).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
    });
    expect(await dataSource.manager.findOneBy(Invoice, { id })).toMatchObject({ status: 'PAID' });
    await app.close();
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
      imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
      providers: [Billing, { provide: DataSource, scope: Scope.REQUEST, inject: [LockService], useFactory }],
    })
    class Root {}
    const app = await boot(Root);
    return { app, locks: app.get(LockService) };
  }

  it('cannot write a fenced entity under its lock', async () => {
    const { app } = await bootScoped();
    for (const id of ['5', '6'])
      await expect((await app.resolve(Billing)).pay(id)).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringMatching(/Fencing is off for Invoice.*guardDataSource.*factory/),
      });
    expect(await dataSource.manager.countBy(Invoice, [{ id: '5' }, { id: '6' }])).toBe(0);
    await app.close();
  });

  it('cannot do so with an entity schema, and without any provider, except in unfenced()', async () => {
    const { app, locks } = await bootScoped({ entities: [Schema] });
    const pay = () => dataSource.manager.update(Schema, '7', { status: 'PAID' });
    await expect(locks.withLock('invoice:7', pay)).rejects.toThrow('Fencing is off for invoice:');
    await locks.withLock('invoice:7', () => unfenced('a copy for reports', pay));
    await app.close();
  });

  it('may write if its factory guards it, even if its lock was used before', async () => {
    const { app, locks } = await bootScoped({ isGuarded: true });
    await locks.withLock('invoice:8', () => undefined);
    await (await app.resolve(Billing)).pay('8');
    await app.close();
    expect(logged).toEqual([]);
  });

  it("is accepted for a read, a seed, an unfenced entity or another application's lock", async () => {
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

  it('may write if a guard covers the key, as when a test plays another writer', async () => {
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
  expect((await reportOn(root)).text).toContain('order:<id>; store default; no guarded table; idempotent');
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

describe('a lock before init()', () => {
  const create = (root: Type) => NestFactory.create(root, { abortOnError: false, logger: false });

  it('installs the guard if its key is fenced, so a stale write is rejected', async () => {
    const app = await create(await application());
    const locks = app.get(LockService);
    await app.get(Billing).pay('early');
    const stale = locks.withLock('invoice:early', async ({ key, token }) => {
      await elsewhere(() => locks.forceRelease(key, { token, reason: 'a successor begins' }));
      await dataSource.manager.update(Invoice, { id: 'early' }, { status: 'VOID' });
    });
    await expect(stale).rejects.toMatchObject({ code: expect.stringMatching(/^(?:FENCED_OUT|LEASE_LOST)$/) });
    expect(await dataSource.manager.findOneBy(Invoice, { id: 'early' })).toMatchObject({ status: 'PAID' });
    await (await app.init()).close();
  });

  it('lets a migration write under a key of its own', async () => {
    const app = await create(await application());
    await dataSource.manager.save(Invoice, { id: 'old' });
    const migrate = () => dataSource.manager.update(Invoice, { id: 'old' }, { status: 'VOID' });
    expect(await app.get(LockService).withLock('migrations', migrate)).toMatchObject({ affected: 1 });
    await app.close();
  });

  it('is rejected if the guard cannot be installed unasked', async () => {
    const app = await create(await applicationOfTwo());
    await expect(app.get(Billing).pay('of-two')).rejects.toThrow(FENCING_IS_OFF);
    expect(await dataSource.manager.existsBy(Invoice, { id: 'of-two' })).toBe(false);
    await app.close();
  });
});
