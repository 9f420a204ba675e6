import { Global, Logger, Module } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  CurrentAttempt,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
  type Attempt,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  FencedBy,
  LockTokenColumn,
  unfenced,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import { urlOf } from '../stores/sql/application-pool.js';
import { describeOnEachDialect, type TestDatabase } from '../support/databases.js';

@Entity('invoice')
@FencedBy('invoice:<id>')
class Invoice {
  @PrimaryColumn('varchar') id!: string;
  @Column('varchar') status!: string;
  @LockTokenColumn() lockToken!: number;
}

const NAMES_THE_CALL = 'LockTesting.resetDatabase(app';
const cleanUps: (() => unknown)[] = [];

afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
  await LockTesting.uninstall();
  jest.restoreAllMocks();
});

describeOnEachDialect('An end-to-end suite', (start, dialect) => {
  let database: TestDatabase;

  async function boot(
    store: 'LockTesting' | 'memory' | 'the database',
    migrate?: (source: DataSource) => Promise<unknown>,
  ) {
    database = await start();
    cleanUps.push(() => database.stop());
    const source = await database.connect({ entities: [Invoice], synchronize: !migrate });
    await migrate?.(source);
    class Billing {
      @Idempotent('payment:<id>', { waitMs: 0 })
      @Locked('invoice:<id>', { waitMs: 0 })
      async pay(id: string) {
        await source.manager.update(Invoice, { id }, { status: 'PAID' });
      }

      @Idempotent('booking:<id>')
      async book(id: string, @CurrentAttempt() attempt?: Attempt) {
        return attempt?.transaction('book', () => id);
      }

      @Idempotent('refund:<id>')
      async refund(id: string, @CurrentAttempt() attempt?: Attempt) {
        await attempt?.step('bank', id, () => id, { onUnknown: 'reject' });
        throw new Error('The mail server is down.');
      }
    }
    @Global()
    @Module({ providers: [{ provide: DataSource, useValue: source }], exports: [DataSource] })
    class Database {}
    const locks = DistributedLockModule.forRoot({
      store: store === 'memory' ? 'memory:' : urlOf(database),
      namespace: 'shop',
    });
    const builder = Test.createTestingModule({
      imports: [Database, locks, DistributedLockTypeOrmModule.forRoot()],
      providers: [Billing],
    });
    if (store === 'LockTesting') builder.overrideProvider(LockService).useValue(LockTesting.install());
    const app = await (await builder.compile()).init();
    cleanUps.push(() => app.close());
    const seed = () => source.manager.save(Invoice, { id: '1', status: 'OPEN' });
    const test = async () => {
      await seed();
      await app.get(Billing).pay('1');
      return (await source.manager.findOneByOrFail(Invoice, { id: '1' })).status;
    };
    return { app, source, seed, test, billing: app.get(Billing) };
  }

  const ways = {
    'synchronize(true)': (source: DataSource) => source.synchronize(true),
    'clear()': (source: DataSource) => source.getRepository(Invoice).clear(),
    TRUNCATE: (source: DataSource) =>
      source.query(`${dialect === 'sqlite' ? 'DELETE FROM' : 'TRUNCATE'} invoice`),
  };

  it.each(['LockTesting', 'memory', 'the database'] as const)(
    'starts afresh after each way to empty the database, with locks in %s',
    async (store) => {
      const { app, source, test } = await boot(store);
      const seen = [await test()];
      for (const empty of Object.values(ways)) {
        await LockTesting.resetDatabase(app, () => empty(source));
        seen.push(await test());
      }
      await source.synchronize(true);
      await LockTesting.resetDatabase(app);
      expect([...seen, await test()]).toEqual(['PAID', 'PAID', 'PAID', 'PAID', 'PAID']);
    },
  );

  it.each(['memory', 'the database'] as const)('forgets unfinished calls in %s', async (store) => {
    jest.spyOn(Logger.prototype, 'error').mockImplementation(() => undefined);
    const { app, source, billing } = await boot(store);
    const unfinished = async () => (await app.get(IdempotencyService).unfinished()).length;
    const seen = [];
    for (const empty of Object.values(ways)) {
      await expect(billing.refund('1')).rejects.toThrow(/mail server|unfinished/);
      seen.push(await unfinished());
      await LockTesting.resetDatabase(app, () => empty(source));
      seen.push(await unfinished());
    }
    expect(seen).toEqual([1, 0, 1, 0, 1, 0]);
  });

  describe('with migrations', () => {
    const migrate = (source: DataSource) => source.synchronize().then(() => createLockTables(source));
    const warnings = () =>
      jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined).mock.calls;

    it('gets the table for attempt.transaction() back', async () => {
      const warned = warnings();
      const { app, source, billing } = await boot('LockTesting', migrate);
      await LockTesting.resetDatabase(app, () => source.synchronize(true));
      expect([await billing.book('1'), String(warned)]).toEqual([
        '1',
        expect.not.stringContaining('MARKER_TABLE'),
      ]);
    });

    it('is warned at boot if that table is missing, since a payment would find out after its charge', async () => {
      const warned = warnings();
      await boot('LockTesting', (source) =>
        migrate(source).then(() => source.query('DROP TABLE idempotency_record')),
      );
      expect(String(warned)).toMatch(/MARKER_TABLE_UNUSABLE.*createLockTables/);
    });
  });

  it('is told of the call when clear() is rejected, and when its next insert is', async () => {
    const { source, seed, test } = await boot('LockTesting');
    await test();
    await expect(ways['clear()'](source)).rejects.toThrow(NAMES_THE_CALL);
    await unfenced('test', () => ways['clear()'](source));
    await expect(seed()).rejects.toThrow(NAMES_THE_CALL);
  });

  it.each(['LockTesting', 'the database'] as const)(
    'is told of the call when the tables are gone, with locks in %s',
    async (store) => {
      const { app, source, seed, billing } = await boot(store);
      await source.synchronize(true);
      await expect(seed()).rejects.toThrow(NAMES_THE_CALL);
      await expect(billing.pay('1')).rejects.toThrow(NAMES_THE_CALL);
      const locked = app.get(LockService).withLock('invoice:1', { waitMs: 0 }, () => undefined);
      await expect(locked).rejects.toThrow(NAMES_THE_CALL);
    },
  );
});

describe('LockTesting.resetDatabase()', () => {
  async function boot(options: DistributedLockOptions = {}) {
    const imports = [DistributedLockModule.forRoot({ store: 'memory:', ...options })];
    const app = await Test.createTestingModule({ imports }).compile();
    cleanUps.push(() => app.close());
    return app;
  }

  it('warns of records that it cannot delete', async () => {
    const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
    const store = Object.assign(memoryIdempotencyStore(), { resetForTest: undefined });
    await LockTesting.resetDatabase((await boot({ idempotency: { store } })).get(LockService));
    expect(warn.mock.calls).toEqual([[expect.stringMatching(/RECORDS_NOT_RESET.*LockTesting\.install/)]]);
  });

  it('empties nothing in production, or without an application', async () => {
    const [app, empty] = [await boot(), jest.fn()];
    await expect(LockTesting.resetDatabase(empty as never)).rejects.toThrow('as its first argument');
    jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'production' });
    await expect(LockTesting.resetDatabase(app, empty)).rejects.toThrow('Nothing was deleted');
    expect(empty).not.toHaveBeenCalled();
  });
});
