// An option that an earlier release had must fail. If it were ignored, a call could lock another key, or a migration
// could drop another table.

import { existsSync, mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import type { DynamicModule } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  AcceptFencingToken,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Leading,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { createLockTablesSql, dropLockTablesSql } from 'nestjs-distributed-lock/sql';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { DistributedLockTypeOrmModule, FencedBy } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { removeDatabaseFolder } from '../../libs/distributed-lock/test/database-folder.js';
import { Opened } from '../support/opened.js';

const UPGRADE_STEPS = 'docs/upgrading/index.md';
const opened = new Opened();

/** The type `object` hides the options from the compiler, as JavaScript does. */
type Reader = (options: object) => unknown;

async function boot(...imports: DynamicModule[]) {
  const app = await Test.createTestingModule({ imports }).compile();
  await app.close();
}

async function bootWithDatabase(guard: DynamicModule) {
  const folder = mkdtempSync(join(tmpdir(), 'unknown-options-'));
  const dataSource = new DataSource({ type: 'better-sqlite3', database: join(folder, 'app.db') });
  await dataSource.initialize();
  opened.atEnd(() => dataSource.destroy().then(() => removeDatabaseFolder(folder)));
  const providers = [{ provide: DataSource, useValue: dataSource }];
  const database = { module: class Database {}, global: true, providers, exports: [DataSource] };
  await boot(database, DistributedLockModule.forRoot({ store: 'memory:' }), guard);
}

function decorate(decorator: MethodDecorator): void {
  class Orders {
    async pay(_id: string) {}
  }
  decorator(Orders.prototype, 'pay', Object.getOwnPropertyDescriptor(Orders.prototype, 'pay')!);
}

const records = () => new IdempotencyService({ store: memoryIdempotencyStore() });

const READERS: Record<string, Reader> = {
  'forRoot()': (options) => boot(DistributedLockModule.forRoot({ store: 'memory:', ...options })),
  'the factory of forRootAsync()': (options) =>
    boot(DistributedLockModule.forRootAsync({ useFactory: () => ({ store: 'memory:', ...options }) })),
  'forRootAsync(), beside its factory,': (options) =>
    DistributedLockModule.forRootAsync({ useFactory: () => ({ store: 'memory:' }), ...options }),
  "the TypeORM module's forRoot()": (options) =>
    bootWithDatabase(DistributedLockTypeOrmModule.forRoot(options)),
  "the factory of the TypeORM module's forRootAsync()": (options) =>
    bootWithDatabase(DistributedLockTypeOrmModule.forRootAsync({ useFactory: () => options })),
  "the TypeORM module's forRootAsync(), beside its factory,": (options) =>
    DistributedLockTypeOrmModule.forRootAsync({ useFactory: () => ({}), ...options }),
  'new LockService()': (options) => new LockService({ stores: { default: memoryStore() }, ...options }),
  'new IdempotencyService()': (options) =>
    new IdempotencyService({ store: memoryIdempotencyStore(), ...options }),
  'LockTesting.install()': (options) => LockTesting.install(options),
  'LockTesting.setup()': (options) => LockTesting.setup({ afterEach: () => undefined, ...options }),
  'LockTesting.module()': (options) => boot(LockTesting.module(options)),
  'withLock()': (options) => opened.service(memoryStore()).withLock('order', options, () => 'ran'),
  'acquire()': (options) => opened.service(memoryStore()).acquire('order', options),
  'tryAcquire()': (options) => opened.service(memoryStore()).tryAcquire('order', options),
  'runOnce()': (options) => records().runOnce('order', options, () => 'ran'),
  'the call of runOnce()': (options) => records().runOnce({ key: 'order', ...options }, {}, () => 'ran'),
  '@Locked': (options) => decorate(Locked('order:<0>', options) as MethodDecorator),
  '@Idempotent': (options) => decorate(Idempotent('order:<0>', options) as MethodDecorator),
  '@Leading': (options) => decorate(Leading('poller', options) as MethodDecorator),
  '@AcceptFencingToken': (options) => decorate(AcceptFencingToken('order:<0>', options) as MethodDecorator),
  '@FencedBy': (options) => FencedBy('order:<id>', options)(class Order {}),
  'createLockTablesSql()': (options) => createLockTablesSql('postgres', options),
  'dropLockTablesSql()': (options) => dropLockTablesSql('postgres', options),
};

const errorOf = (read: Reader, options: object) =>
  Promise.resolve(options)
    .then(read)
    .catch((error: unknown) => error);

const rejectionOf = (name: string) => ({
  code: 'LOCK_CONFIG_INVALID',
  message: expect.stringMatching(`the option "${name}" is unknown\\..*${UPGRADE_STEPS}`),
});

afterEach(() => LockTesting.uninstall());

describe.each(Object.entries(READERS))('%s', (_, read) => {
  it.each([
    ['strict', '1.7'],
    ['resume', 'explicit'],
    ['scope', 'global'],
    ['preparedStatements', true],
    ['colour', 'red'],
  ])('rejects %s: %p, and links to the upgrade steps', async (name, value) => {
    expect(await errorOf(read, { [name]: value })).toMatchObject(rejectionOf(name));
  });
});

describe('an unknown option', () => {
  it('links to a page that exists', () => {
    expect(existsSync(join(__dirname, '../..', UPGRADE_STEPS))).toBe(true);
  });

  it('is not ignored by dropLockTablesSql(), which would drop the records', async () => {
    const error = await errorOf(READERS['dropLockTablesSql()']!, { idempotency: false });
    expect(error).toMatchObject(rejectionOf('idempotency'));
  });

  it('is rejected before the work runs', async () => {
    const work = jest.fn();
    const lock: Reader = (options) => opened.service(memoryStore()).withLock('order', options, work);
    expect(await errorOf(lock, { scope: 'global' })).toMatchObject(rejectionOf('scope'));
    expect(work).not.toHaveBeenCalled();
  });

  it('is named with its path, and with the option that it resembles', async () => {
    const error = await errorOf(READERS['forRoot()']!, { defaults: { ttl: 5_000 } });
    expect(error).toMatchObject(rejectionOf('defaults.ttl'));
    expect(String(error)).toContain('Did you mean "defaults.ttlMs"?');
  });

  it.each(['stroe', 'stora', 'stor'])('is taken for a typing mistake if it is %s', async (name) => {
    expect(String(await errorOf(READERS['forRoot()']!, { [name]: 1 }))).toContain('Did you mean "store"?');
  });

  // With `script: true` in place of `strict: true`, the program would boot, and run no job and no recovery.
  it.each(['strict', 'scope', 'resume'])('is not taken for another word if it is %s', async (name) => {
    for (const read of Object.values(READERS))
      expect(String(await errorOf(read, { [name]: true }))).not.toContain('Did you mean');
  });
});

it("forRootAsync() rejects an option beside its factory that belongs into the factory's result", () => {
  const options = { useFactory: () => ({ store: 'memory:' }), namespace: 'shop' };
  expect(() => DistributedLockModule.forRootAsync(options)).toThrow(
    'forRootAsync() takes namespace only from the result of its factory',
  );
});
