/* A program warns if another one fences its table with another namespace or key, because those locks do not exclude its own. */
import { setTimeout as sleep } from 'node:timers/promises';

import { LockService, type LockServiceOptions, memoryStore } from 'nestjs-distributed-lock';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { sqlDatabase } from 'nestjs-distributed-lock/sql';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import {
  createFenceTable,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
  unfenced,
} from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';
import { Column, type DataSource, Entity, PrimaryColumn } from 'typeorm';

import { logWarningsWith, SignatureRows } from '../../../libs/distributed-lock/test/setup-internals.js';
import { describeOnEachDatabase, type TestDatabase } from '../../support/databases.js';

function entityOf(table: string, schema?: string, key = 'account:<id>') {
  @Entity(table, { schema })
  @FencedBy(key)
  class Account {
    @PrimaryColumn('int') id!: number;
    @Column('int') balance!: number;
    @LockTokenColumn() lockToken!: number;
  }
  return Account;
}
const [Account, Login] = [entityOf('account'), entityOf('login')];

describeOnEachDatabase('Programs that fence one table', (start, dialect) => {
  let database: TestDatabase;
  let admin: DataSource;
  let warnings: string[];
  let reads: jest.SpyInstance;
  const clock = new ManualClock();
  const cleanups: (() => unknown)[] = [];
  let store = memoryStore();
  const stopAll = async () => {
    for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
    store = memoryStore();
  };

  beforeAll(async () => {
    database = await start();
    admin = await database.connect({ entities: [Account, Login], synchronize: true });
    await createFenceTable(admin);
  });
  beforeEach(async () => {
    jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'development' });
    reads = jest.spyOn(SignatureRows.prototype, 'read');
    warnings = [];
    logWarningsWith(({ code, message }) => void (code.endsWith('_DIFFER') && warnings.push(message)));
    await admin.query('DELETE FROM lock_fence');
  });
  afterEach(() => stopAll().finally(() => jest.restoreAllMocks()));
  afterAll(() => database.stop());

  function locksOf(options: Partial<LockServiceOptions>) {
    const locks = new LockService({ stores: { default: store }, clock, ...options });
    cleanups.push(() => locks.close());
    return locks;
  }

  /** Takes a lock, and waits for the check that it starts in the background. */
  async function lock(locks: LockService) {
    await locks.withLock('account:1', () => undefined);
    await Promise.allSettled(reads.mock.results.map(({ value }) => value));
  }

  async function boot(options: Partial<LockServiceOptions>, ...entities: (new () => object)[]) {
    const locks = locksOf(options);
    const dataSource = await database.connect({ entities: entities.length > 0 ? entities : [Account] });
    cleanups.push(() => dataSource.destroy());
    guardDataSource(dataSource, locks);
    await lock(locks);
    return Object.assign(locks, { manager: dataSource.manager });
  }

  async function runFor2Minutes(...programs: LockService[]) {
    for (let minute = 0; minute < 2; minute++) {
      await clock.advance(60_000);
      for (const locks of programs) await lock(locks);
    }
  }

  const LONG = '請求'.repeat(20);

  it.each([
    ['shop-api', 'shop-worker', /"shop-api".*"shop-worker".*: table (\w+\.)?account\./],
    ['shop', undefined, /"shop".* with no namespace/],
    [undefined, "o'shop", /has no namespace.*"o'shop"/],
    [`${LONG}a`, `${LONG}b`, /account/],
  ])('warn once, and keep running: %s and %s', async (first, second, message) => {
    await runFor2Minutes(await boot({ namespace: first }), await boot({ namespace: second }));
    expect(warnings).toEqual([expect.stringMatching(message)]);
  });

  it.each([
    ['one namespace', { namespace: LONG }, Account],
    ['equal keys for another table', { namespace: 'auth' }, Login],
    ['a namespace per tenant and the option', { namespace: 'tenant', otherNamespaces: 'ignore' }, Account],
  ] as const)('do not warn with %s', async (_, options, entity) => {
    const before = await boot(options, entity);
    await runFor2Minutes(before, await boot({ namespace: LONG }), await boot(options, entity));
    expect(reads).toHaveBeenCalled();
    expect(warnings).toEqual([]);
  });

  it.each(['credit:<id>', 'account:<balance>', `${'long-'.repeat(20)}:<id>`])(
    'warn once if the later one has the key %s',
    async (key) => {
      const shop = { namespace: 'shop' };
      const old = await boot(shop);
      const next = await boot(shop, entityOf('account', undefined, key), Login);
      await runFor2Minutes(old, next);
      expect(warnings).toEqual([
        expect.stringContaining(`account by "account:<id>", and another one by "${key.slice(0, 48)}`),
      ]);
    },
  );

  it('do not warn if they know different entities of that table, with other property names', async () => {
    @Entity('account')
    @FencedBy('account:<accountId>')
    class Summary {
      @PrimaryColumn('int', { name: 'id' }) accountId!: number;
      @LockTokenColumn() lockToken!: number;
    }
    const shop = { namespace: 'shop' };
    await runFor2Minutes(await boot(shop, Account, entityOf('account'), Login), await boot(shop, Summary));
    expect(reads).toHaveBeenCalled();
    expect(warnings).toEqual([]);
  });

  it('add up, without a warning, after their namespaces were merged', async () => {
    const deposit = (program: Awaited<ReturnType<typeof boot>>) =>
      program.withLock('account:1', async () => {
        const account = await program.manager.findOneByOrFail(Account, { id: 1 });
        await program.manager.update(Account, 1, { balance: account.balance + 1 });
      });
    await admin.manager.insert(Account, { id: 1, balance: 0 });
    for (const namespace of ['shop-api', 'shop-worker']) await deposit(await boot({ namespace }));
    await stopAll();
    const merged = { namespace: 'shop-api', clock: undefined, defaults: { waitMs: 60_000 } };
    const programs = [await boot(merged), await boot(merged)];
    await Promise.all([...programs, ...programs, ...programs].map(deposit));
    expect([(await admin.manager.findOneByOrFail(Account, { id: 1 })).balance, warnings]).toEqual([8, []]);
  });

  it('can write a row of the other namespace once its higher token is reset', async () => {
    await admin.manager.insert(Account, { id: 2, balance: 0, lockToken: Number.MAX_SAFE_INTEGER });
    const program = await boot({ namespace: 'shop' });
    const write = () =>
      program.withLock('account:2', () => program.manager.update(Account, 2, { balance: 1 }));
    await expect(write()).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await unfenced('merge', () =>
      program.manager.query(`UPDATE account SET ${admin.driver.escape('lockToken')} = 0`),
    );
    await expect(write()).resolves.toMatchObject({ affected: 1 });
  });

  if (dialect !== 'postgres') return;

  it('read only when a check is due, and again after a failure', async () => {
    const api = await boot({ namespace: 'api' });
    for (let count = 0; count < 5; count++) await lock(api);
    expect(reads).toHaveBeenCalledTimes(1);
    await boot({ namespace: 'worker' }, entityOf('account', 'public'));
    reads.mockRejectedValueOnce(new Error('connection lost'));
    await runFor2Minutes(api);
    expect(warnings).toHaveLength(1);
  });

  it('run if the database rejects the signature', async () => {
    await boot({ namespace: 'old' });
    await admin.query("ALTER TABLE lock_fence ADD CONSTRAINT no_new CHECK (owner_id <> 'renamed')");
    cleanups.push(() => admin.query('ALTER TABLE lock_fence DROP CONSTRAINT no_new'));
    await runFor2Minutes(await boot({ namespace: 'renamed' }));
    expect(warnings).toEqual([]);
  });

  it('write no signature in tests', async () => {
    process.env['NODE_ENV'] = 'test';
    await boot({ namespace: 'api' });
    expect(await admin.query('SELECT key FROM lock_fence')).toEqual([{ key: 'api:account:1' }]);
  });

  async function bootAdapter(options: Partial<LockServiceOptions>, connectMs = 0) {
    const direct = sqlDatabase(database.place);
    const [locks, pool] = [locksOf(options), new pg.Pool({ connectionString: database.place })];
    const db = new FencedDatabase({
      adapter: pgAdapter(pool),
      database: { ...direct, openPool: (size: number) => sleep(connectMs).then(() => direct.openPool(size)) },
      keys: ['account:<accountId>'],
      unguardedKeys: ['account:<accountId>'],
      locks,
    });
    cleanups.push(() => db.close().then(() => pool.end()));
    await db.open();
    return locks;
  }

  it('warn even if a new connection takes longer than a statement may', async () => {
    const api = await bootAdapter({ namespace: 'api' });
    await bootAdapter({ namespace: 'worker' }, 1_100);
    await runFor2Minutes(api);
    expect(warnings).toHaveLength(1);
  });

  it.each([
    ['both have', bootAdapter, bootAdapter],
    ['the first has', bootAdapter, boot],
    ['the second has', boot, bootAdapter],
  ])('compare key templates if %s a FencedDatabase', async (_, first, second) => {
    await runFor2Minutes(await first({ namespace: 'api' }), await second({ namespace: 'worker' }));
    expect(warnings).toEqual([expect.stringContaining('keys account:<>')]);
  });
});
