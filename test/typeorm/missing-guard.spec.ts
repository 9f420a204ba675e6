// An application whose fenced entities have no guard says so, in its log and in its audit.
import { Global, Inject, Module, type ModuleMetadata, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DataSource, EntitySchema, type DataSourceOptions } from 'typeorm';

import {
  DistributedLockModule,
  IdempotencyKey,
  Idempotent,
  Locked,
  LockService,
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
