// Runs the programs of docs/fencing/early-reads.md, and their fixes, as requests on two replicas.

import { Controller, Param, Post, type INestApplication } from '@nestjs/common';
import { ModuleRef } from '@nestjs/core';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, LockService, memoryStore, type LockStore } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { DataSource, EntityManager, MoreThan, Not, type ObjectLiteral, type Repository } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { until } from '../../support/eventually.js';
import { exportsOf } from '../idempotency/payments/recipe-files.js';
import * as rejected from './rejected-programs.js';

let page: Awaited<ReturnType<typeof exportsOf>>;

@Controller()
class Programs {
  constructor(private readonly providers: ModuleRef) {}

  @Post(':service/:method')
  run(@Param('service') name: string, @Param('method') method: string) {
    const service = this.providers.get(page[name]);
    return service[method](1).then(
      () => 'ok',
      (error: { code: string }) => error.code,
    );
  }
}

describeOnDatabases(['postgres'], 'the programs with early reads', (start) => {
  let database: TestDatabase;
  let plain: DataSource;
  let a: INestApplication;
  let b: INestApplication;
  const logged: unknown[] = [];

  async function boot(store: LockStore) {
    const { Product, ...services } = page;
    const dataSource = await database.connect({ entities: [Product], synchronize: true });
    const providers = [
      { provide: DataSource, useValue: dataSource },
      { provide: EntityManager, useValue: dataSource.manager },
    ];
    const module = await Test.createTestingModule({
      imports: [
        { module: class Database {}, global: true, providers, exports: providers },
        DistributedLockModule.forRoot({ store, defaults: { ttlMs: 120_000, waitMs: 120_000 } }),
        DistributedLockTypeOrmModule.forRoot(),
      ],
      controllers: [Programs],
      providers: Object.values(services),
    }).compile();
    const warn = (message: unknown) => logged.push(message);
    const app = module.createNestApplication({ logger: { log: () => undefined, warn, error: warn } });
    await app.listen(0, '127.0.0.1');
    return app;
  }

  beforeAll(async () => {
    page = { ...rejected, ...(await exportsOf('docs/fencing/early-reads.md')) };
    database = await start();
    plain = await database.connect();
    const store = memoryStore();
    [a, b] = [await boot(store), await boot(store)];
  });
  beforeEach(async () => {
    await plain.query(`DELETE FROM product; INSERT INTO product (id, stock, status) VALUES (1, 10, 'DRAFT')`);
    logged.length = 0;
  });
  afterAll(async () => {
    await Promise.all([a.close(), b.close()]);
    await database.stop();
  });

  const row = async () => (await plain.query('SELECT * FROM product'))[0];
  const post = async (app: INestApplication, path: string) =>
    (await fetch(`${await app.getUrl()}/${path}`, { method: 'POST' })).text();

  type Write = (rows: Repository<ObjectLiteral>, early: ObjectLiteral) => Promise<unknown>;
  const saveCopy: Write = (rows, early) => rows.findOneBy({ id: 1 }).then(() => rows.save({ ...early }));

  it.each<[string, string, number, Write]>([
    ['the changed column', 'UNFENCED_WRITE', 7, (rows) => rows.update(1, { stock: 9 })],
    ['another column', 'ok', 7, (rows) => rows.update(1, { status: 'NEW' })],
    ['an increment', 'ok', 8, (rows) => rows.increment({ id: 1 }, 'stock', 1)],
    ['a compare-and-set', 'ok', 7, (rows) => rows.update({ id: 1, stock: 10 }, { stock: 9 })],
    [
      'a lower bound',
      'UNFENCED_WRITE',
      7,
      (rows) => rows.update({ id: 1, stock: MoreThan(1) }, { stock: 9 }),
    ],
    ['Not(0)', 'ok', 9, (rows) => rows.update({ id: 1, stock: Not(0) }, { stock: 9 })],
    ['SQL text', 'ok', 9, (rows) => rows.update(1, { stock: () => '10 - 1' })],
    ['the early object', 'UNFENCED_WRITE', 7, (rows, early) => rows.save(early)],
    ['a copy with a Date', 'UNFENCED_WRITE', 7, saveCopy],
    ['a copy without a Date', 'ok', 10, (rows, early) => saveCopy(rows, { ...early, lastSoldAt: undefined })],
  ])(
    'after a change from 10 to 7, a write with %s gives %s and leaves %i',
    async (_, result, stock, write) => {
      const rows = a.get(DataSource).getRepository<ObjectLiteral>(page.Product);
      await plain.query('UPDATE product SET "lastSoldAt" = now()');
      const job = a.get(LockService).withLock('job', async () => {
        const early = await rows.findOneByOrFail({ id: 1 });
        await plain.query('UPDATE product SET stock = 7');
        await a.get(LockService).withLock('product:1', () => write(rows, early));
        return 'ok';
      });
      expect(await job.catch((error: { code: string }) => error.code)).toBe(result);
      expect(await row()).toMatchObject({ stock });
    },
  );

  /** Both requests reach the lock before either gets it. */
  async function together(path: string) {
    const lease = await a.get(LockService).acquire('product:1');
    const responses = Promise.all([post(a, path), post(b, path)]);
    await until('both wait', () => [a, b].every((app) => app.get(LockService).overview().waiting.length > 0));
    await lease.release();
    return (await responses).sort();
  }

  it.each([
    ['EarlySales', 9],
    ['Sales', 8],
  ])('%s confirms two sales without a warning, and leaves %i of 10', async (name, stock) => {
    expect(await together(`${name}/sell`)).toEqual(['ok', 'ok']);
    expect(await row()).toMatchObject({ stock });
    expect(logged).toEqual([]);
  });

  it.each([
    ['EarlyOrders', 'UNFENCED_WRITE'],
    ['Orders', 'ok'],
  ])('%s gives one of two concurrent orders %s, and passes alone', async (name, response) => {
    expect(await together(`${name}/order`)).toEqual([response, 'ok']);
    expect(await post(a, `${name}/order`)).toBe('ok');
  });

  it.each([
    ['EarlyCatalogue', 'UNFENCED_WRITE', 'PUBLISHING'],
    ['Catalogue', 'ok', 'PUBLISHED'],
  ])('%s gives a single request %s, and leaves the status %s', async (name, response, status) => {
    expect(await post(a, `${name}/publish`)).toBe(response);
    expect(await row()).toMatchObject({ status });
  });
});
