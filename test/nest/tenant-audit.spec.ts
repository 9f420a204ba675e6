// What the audit says about the locks of tenants.
import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, Locked, LockService } from 'nestjs-distributed-lock';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { createLockTablesSql } from 'nestjs-distributed-lock/sql';
import pg from 'pg';

import { describeOnDatabases, type TestDatabase } from '../support/databases.js';

interface Program {
  readonly key: string;
  /** The option of `@Locked`. */
  readonly tenant?: string | null;
  readonly fence?: { readonly keys: string[]; readonly tenant?: string };
}

const OF_ACME = { keys: ['ledger', 'entry:<id>'], tenant: 'acme' };

describeOnDatabases(['postgres'], 'The audit of an application with tenants', (start) => {
  let database: TestDatabase;
  let pool: pg.Pool;

  beforeAll(async () => {
    database = await start();
    pool = new pg.Pool({ connectionString: database.place }).on('error', () => undefined);
    for (const sql of createLockTablesSql('postgres')) await pool.query(sql);
  });
  afterAll(() => pool.end().then(() => database.stop()));

  async function isGuarded({ key, tenant, fence }: Program): Promise<boolean> {
    class Books {
      @Locked(key, { tenant })
      async book(id: number) {
        return id;
      }
    }
    const useFactory = (locks: LockService) =>
      fence
        ? new FencedDatabase({
            adapter: pgAdapter(pool),
            database: database.place,
            locks,
            ...fence,
            unguardedKeys: fence.keys,
          })
        : {};
    @Module({
      imports: [DistributedLockModule.forRoot({ store: 'memory:', tenant: () => undefined })],
      providers: [Books, { provide: 'database', inject: [LockService], useFactory }],
    })
    class Root {}
    const app = await NestFactory.createApplicationContext(Root, { logger: false, abortOnError: false });
    const [{ guards }] = app.get(Symbol.for('nestjs-distributed-lock/audit')).audit;
    await app.close();
    return guards.length > 0;
  }

  it.each<[string, Program]>([
    ["a key that a tenant's database fences", { key: 'entry:<id>', fence: OF_ACME }],
    ['one lock for each tenant', { key: 'ledger', fence: OF_ACME }],
    ['a key that the shared database fences', { key: 'entry:<id>', fence: { keys: ['entry:<id>'] } }],
  ])('finds the guard of %s', async (_, program) => {
    expect(await isGuarded(program)).toBe(true);
  });

  it.each<[string, Program]>([
    ['there is no fence', { key: 'entry:<id>' }],
    ['the shared database lacks the key', { key: 'entry:<id>', fence: { keys: ['ledger'] } }],
    ["a tenant's database lacks the key", { key: 'note:<id>', fence: OF_ACME }],
    ['the lock has no tenant', { key: 'entry:<id>', tenant: null, fence: OF_ACME }],
    ['the lock has another tenant', { key: 'entry:<id>', tenant: 'globex', fence: OF_ACME }],
  ])('finds no guard if %s', async (_, program) => {
    expect(await isGuarded(program)).toBe(false);
  });
});
