/* `audit` reports each error with which the boot would fail, in the same words. */
import { Injectable, Module, type ModuleMetadata } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { MongoClient } from 'mongodb';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  type DistributedLockOptions,
  Idempotent,
  Locked,
} from 'nestjs-distributed-lock';
import { sqlIdempotencyStore, sqlStore } from 'nestjs-distributed-lock/sql';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { reportOn } from '../../../libs/distributed-lock/src/cli/audit.js';
import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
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
    await run('DROP TABLE IF EXISTS idempotency_journal');
    await expectSameError(() => ({ providers: [Payments], options: stores() }), /journal.* cannot be used/);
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
