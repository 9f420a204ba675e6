/* `audit` reports each error with which the boot would fail, in the same words. */
import { setTimeout as sleep } from 'node:timers/promises';

import { Injectable, Module, type ModuleMetadata, Scope } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Interval, ScheduleModule } from '@nestjs/schedule';
import { TypeOrmModule } from '@nestjs/typeorm';
import { MongoClient } from 'mongodb';
import {
  type Attempt,
  CurrentAttempt,
  CurrentManager,
  DistributedLockModule,
  type DistributedLockOptions,
  Idempotent,
  Leading,
  Locked,
} from 'nestjs-distributed-lock';
import { sqlIdempotencyStore, sqlStore } from 'nestjs-distributed-lock/sql';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { reportOn } from '../../../libs/distributed-lock/src/operations/cli/audit.js';
import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { until } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startMongoDb } from '../../support/servers/index.js';
import { mongoBank } from '../fences/claims/mongo-bank.js';
import { adapterOn, guardOn, sqlBank } from '../fences/claims/sql-bank.js';

const KEY = 'account:<id>';

/** A function, because a pool serves only one application. */
type Application = () => ModuleMetadata & { readonly options?: DistributedLockOptions };

function rootOf(application: Application) {
  const { imports = [], providers, options } = application();
  const locks = DistributedLockModule.forRoot({ store: 'memory:', namespace: 'bank', ...options });
  @Module({ imports: [locks, ...imports], providers })
  class AppModule {}
  return AppModule;
}

async function auditErrors(application: Application): Promise<string[]> {
  const { text, isFine } = await reportOn(rootOf(application));
  const errors = [...text.matchAll(/^The boot fails: (.*)/gm)].map(([, error]) => error!);
  if (errors.length > 0) expect(isFine).toBe(false);
  return errors;
}

async function bootError(application: Application): Promise<string> {
  try {
    const app = await NestFactory.create(rootOf(application), { logger: false, abortOnError: false });
    await app.init().finally(() => app.close());
    return 'no error';
  } catch (error) {
    return (error as Error).message;
  }
}

async function expectSameError(application: Application, error: RegExp): Promise<void> {
  const errors = await auditErrors(application);
  expect(errors).toEqual([expect.stringMatching(error)]);
  expect(errors).toEqual([await bootError(application)]);
}

@Injectable()
class Reports {
  @Locked('report', { permits: 2 }) async small() {}
  @Locked('report', { permits: 3 }) async large() {}
}

@Injectable()
class Payments {
  @Idempotent('payment:<id>')
  async pay(id: string, @CurrentAttempt() attempt?: Attempt) {
    await attempt!.step('charge', () => Promise.resolve(id));
  }
}

it('reports two methods with different permits for one key', () =>
  expectSameError(() => ({ providers: [Reports] }), /has 3 permits/));

@Injectable()
class Bookings {
  @Idempotent('booking:<id>', { transactional: true })
  async book(id: string, @CurrentManager() manager?: object) {
    return { id, hasManager: manager !== undefined };
  }
}

it('reports different classes that would share their records', () => {
  const mailer = () => {
    class Mailer {
      @Idempotent() async send(_to: string) {}
    }
    return Mailer;
  };
  return expectSameError(() => ({ providers: [mailer(), mailer()] }), /different classes have this method/);
});

it('reports a method that cannot be recovered', () => {
  class Refunds {
    @Idempotent('refund:<_id>', { recover: true }) async refund(_id: string) {}
  }
  return expectSameError(() => ({ providers: [Refunds] }), /Refunds.refund cannot have recover/);
});

it('reports a request-scoped leader, unless the process does not campaign', async () => {
  @Injectable({ scope: Scope.REQUEST })
  class Relay {
    @Leading('relay') async run() {}
  }
  await expectSameError(() => ({ providers: [Relay] }), /@Leading on Relay.run/);
  expect(await auditErrors(() => ({ providers: [Relay], options: { campaign: false } }))).toEqual([]);
});

describe('scheduled methods', () => {
  const scheduled = (provider: new () => object) => () => ({
    imports: [ScheduleModule.forRoot()],
    providers: [provider],
  });
  let runs = 0;
  class Billing {
    @Interval(1)
    @Locked('billing')
    async bill() {
      runs += 1;
    }
  }

  it('accepts a locked job, and does not run it', async () => {
    expect(await auditErrors(scheduled(Billing))).toEqual([]);
    expect(runs).toBe(0);
  });

  it('reports an override that would run on every replica', () => {
    class RegionalBilling extends Billing {
      @Interval(60_000)
      override async bill() {}
    }
    return expectSameError(scheduled(RegionalBilling), /RegionalBilling.bill is scheduled, but will not run/);
  });

  it('reports an interval whose later runs would be replayed', () => {
    class Reminders {
      @Interval(60_000)
      @Idempotent()
      async remind() {}
    }
    return expectSameError(scheduled(Reminders), /key is the same in every run/);
  });
});

describeOnDatabases(['postgres', 'mariadb'], 'audit', (start) => {
  let database: TestDatabase;
  const run = async (sql: string) => (await database.connect()).query(sql);
  const guard = () => guardOn(database).module(KEY);
  const adapter = () => adapterOn(database).module(KEY);
  const synchronized = (entities: (new () => object)[]) => ({
    imports: [
      TypeOrmModule.forRoot({ ...database.source({ entities, synchronize: true }).options }),
      DistributedLockTypeOrmModule.forRoot(),
    ],
  });
  /** Unlike a URL, these do not wait for a migration. */
  const stores = () => {
    const url = database.place.replace('mariadb:', 'mysql:');
    return {
      store: sqlStore({ database: url }),
      idempotency: { store: sqlIdempotencyStore({ database: url }) },
    };
  };
  beforeEach(async () => void (await sqlBank((database = await start()), guardOn(database))));
  afterEach(() => database.stop());

  it('finds nothing in a correct set-up, and leaves no row', async () => {
    jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'production' });
    await createLockTables(await database.connect());
    const audits = [guard, adapter].map((layer) => auditErrors(() => ({ ...layer(), options: stores() })));
    expect(await Promise.all(audits).finally(() => jest.restoreAllMocks())).toEqual([[], []]);
    expect(await run('SELECT * FROM lock_fence')).toEqual([]);
  });

  it('reports a missing fence table', async () => {
    await run('DROP TABLE lock_fence');
    await expectSameError(guard, /has no table lock_fence/);
    await expectSameError(adapter, /"lock_fence" cannot be used/);
  });

  it('accepts a missing fence table if synchronize would create it', async () => {
    await run('DROP TABLE lock_fence');
    expect(await auditErrors(() => synchronized([Invoice, InvoiceLine, Label]))).toEqual([]);
  });

  it('creates no fence table without a fenced entity', async () => {
    await run('DROP TABLE lock_fence');
    expect(await auditErrors(() => synchronized([Label]))).toEqual([]);
    await expect(run('SELECT * FROM lock_fence')).rejects.toThrow(/lock_fence.* does(?: not|n't) exist/);
  });

  it('reports a table that the guard cannot protect', async () => {
    await run(
      database.dialect === 'postgres'
        ? 'ALTER TABLE account ALTER "lockToken" DROP NOT NULL'
        : 'ALTER TABLE account MODIFY lockToken bigint NULL',
    );
    await expectSameError(guard, /does not guard/);
  });

  it('reports a missing journal of steps', async () => {
    await createLockTables(await database.connect());
    await expectSameError(() => ({ providers: [Payments], options: stores() }), /journal.* cannot be used/);
  });

  it('accepts a transactional method whose records are in the guarded database', async () => {
    await createLockTables(await database.connect());
    expect(await auditErrors(() => ({ ...guard(), providers: [Bookings], options: stores() }))).toEqual([]);
  });

  it('accepts a transactional method whose DataSource connects in a start-up hook', async () => {
    await createLockTables(await database.connect());
    const { options } = database.source({ entities: [Invoice, InvoiceLine, Label], synchronize: true });
    const connection = {
      provide: 'connection',
      inject: [DataSource],
      useFactory: (source: DataSource) => ({ onModuleInit: () => source.initialize() }),
    };
    const application = () => ({
      imports: [TypeOrmModule.forRoot({ ...options, manualInitialization: true })],
      providers: [Bookings, connection],
      options: stores(),
    });
    expect(await auditErrors(application)).toEqual([]);
  });

  it('reports a transactional method without a guarded database, or without a manager', async () => {
    class Fees {
      @Idempotent('fee:<_id>', { transactional: true }) async charge(_id: string) {}
    }
    await createLockTables(await database.connect());
    await expectSameError(
      () => ({ providers: [Bookings], options: stores() }),
      /transactional needs records/,
    );
    await expectSameError(() => ({ ...guard(), providers: [Fees], options: stores() }), /takes no manager/);
  });

  it('recovers no unfinished call', async () => {
    const leaseMs = 1_000;
    let hasFailed = false;
    let isAudited = false;
    const charged: string[] = [];
    @Injectable()
    class Payouts {
      @Idempotent('payout:<id>', { recover: true, leaseMs })
      async pay(id: string, @CurrentAttempt() attempt?: Attempt) {
        await attempt!.step('charge', id, (input) => input, { onUnknown: 'reject' });
        if (hasFailed) return void charged.push(id);
        hasFailed = true;
        throw new Error('The database is down.');
      }

      /** Keeps the audited application open for several sweeps. */
      async onModuleDestroy() {
        if (isAudited) await sleep(3 * leaseMs);
      }
    }
    await createLockTables(await database.connect());
    await createLockTables(await database.connect(), { only: 'journal' });
    const application = () => ({ providers: [Payouts], options: stores() });
    const boot = (options?: { script: true }) =>
      NestFactory.createApplicationContext(
        rootOf(() => ({ providers: [Payouts], options: { ...stores(), ...options } })),
        { logger: false },
      );
    const script = await boot({ script: true });
    const paying = script.get(Payouts).pay('1');
    await expect(paying.finally(() => script.close())).rejects.toMatchObject({
      code: 'IDEMPOTENCY_UNFINISHED',
    });

    isAudited = true;
    expect(await auditErrors(application)).toEqual([]);
    isAudited = false;
    expect(charged).toEqual([]);
    const second = await boot();
    await until('the next boot recovers the call', () => charged.length > 0).finally(() => second.close());
  });

  it('goes on after a store that cannot be opened', async () => {
    await run('DROP TABLE lock_fence');
    const application = () => ({ ...guard(), options: stores() });
    const errors = await auditErrors(application);
    expect(errors[0]).toBe(await bootError(() => ({ options: stores() })));
    expect(errors.at(-1)).toMatch(/has no table lock_fence/);
  });
});

describeWithServers(['mongodb'], 'audit', () => {
  const opened = new Opened();

  it('reports a MongoDB without transactions', async () => {
    const { url } = opened.server(await startMongoDb());
    const client = new MongoClient(url);
    opened.atEnd(() => client.close());
    await expectSameError(() => mongoBank(client, url).layer.module(KEY), /need a replica set/);
  });
});
