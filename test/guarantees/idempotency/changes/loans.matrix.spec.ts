// Two versions of the README's service on one database, as docs/production/changes.md describes them.
import { type INestApplicationContext, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule, type DistributedLockOptions } from 'nestjs-distributed-lock';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { exportsOf } from '../payments/recipe-files.js';

type Edit = (code: string) => string;

interface Loans {
  book(loanId: string, paymentId: string, cents: number): Promise<object>;
  correct(id: string, paid: number, version: number): Promise<void>;
}

const unchanged: Edit = (code) => code;
const newLockKey: Edit = (code) => code.replaceAll("'loan:", "'credit:");
const newBusinessKey: Edit = (code) => code.replace("'instalment:", "'payment:");
const newTable: Edit = (code) => code.replace('@Entity()\n@Unique', "@Entity('payment')\n@Unique");
const plainResults: Edit = (code) => code.replace(/return (row|booked);/g, 'return { ...$1 };');

describeOnDatabases(['postgres'], "A change of the README's service", (start) => {
  const apps: INestApplicationContext[] = [];
  let database: TestDatabase;
  let admin: DataSource;

  async function boot(edit: Edit, options: DistributedLockOptions = {}): Promise<Loans> {
    const { Loan, Instalment, LoansService } = await exportsOf('README.md', edit);
    @Module({
      imports: [
        TypeOrmModule.forRoot({ type: 'postgres', url: database.place, entities: [Loan, Instalment] }),
        DistributedLockModule.forRoot({
          store: database.place,
          namespace: 'shop',
          defaults: { waitMs: 20_000 },
          ...options,
        }),
        DistributedLockTypeOrmModule.forRoot(),
      ],
      providers: [LoansService],
    })
    class AppModule {}
    const app = await NestFactory.createApplicationContext(AppModule, { logger: false, abortOnError: false });
    apps.push(app);
    return app.get(LoansService);
  }

  async function stopAll(): Promise<void> {
    for (const app of apps.splice(0)) await app.close();
  }

  beforeEach(async () => {
    jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'development' });
    const { Loan, Instalment } = await exportsOf('README.md');
    database = await start();
    admin = await database.connect({ entities: [Loan, Instalment], synchronize: true });
    await createLockTables(admin);
    await admin.query("INSERT INTO loan (id, paid) VALUES ('1', 0)");
  });
  afterEach(async () => {
    await stopAll();
    await database.stop();
    jest.restoreAllMocks();
  });

  it('fails the boot of a new lock key in a rolling deploy', async () => {
    const old = await boot(unchanged);
    await expect(boot(newLockKey)).rejects.toThrow(
      /public\.loan, with .*"loan:<>".*"credit:<>".*changes\.md/,
    );
    await old.book('1', 'a', 50);
    expect(await admin.query('SELECT paid FROM loan')).toEqual([{ paid: 50 }]);
  });

  it.each<[string, Edit, DistributedLockOptions]>([
    ['lock key', newLockKey, {}],
    ['namespace', unchanged, { namespace: 'bank' }],
    ['tenant', unchanged, { tenant: () => 'acme' }],
  ])(
    'books each payment once if all replicas stop for a new %s, and for its rollback',
    async (_, edit, options) => {
      const payments: string[] = [];
      for (const bootVersion of [() => boot(unchanged), () => boot(edit, options), () => boot(unchanged)]) {
        const replicas = [await bootVersion(), await bootVersion()];
        for (let count = 0; count < 4; count++) payments.push(`payment-${payments.length}`);
        // The payments of the earlier versions are retried.
        await Promise.all(payments.map((id, index) => replicas[index % 2]!.book('1', id, 1)));
        await stopAll();
        await admin.query('UPDATE lock_fence SET token = -1 WHERE token < 0'); // the claims expire, which saves the wait
      }
      expect(await admin.query('SELECT paid FROM loan')).toEqual([{ paid: 12 }]);
    },
  );

  it('books once under two business keys, because of the look-up', async () => {
    const [old, next] = [await boot(unchanged), await boot(newBusinessKey)];
    const [first, retry] = await Promise.all([old.book('1', 'a', 50), next.book('1', 'a', 50)]);
    expect(retry).toEqual(first);
    expect(await admin.query('SELECT paid FROM loan')).toEqual([{ paid: 50 }]);
  });

  it.each([
    ['omits an entity', unchanged, { code: 'IDEMPOTENCY_RESULT_OMITTED' }],
    ['replays plain data', plainResults, { paymentId: 'a', cents: 50 }],
  ])('%s after its table was renamed', async (_, edit, expected) => {
    const old = await boot(edit);
    await old.book('1', 'a', 50);
    await admin.query('ALTER TABLE instalment RENAME TO payment');
    const next = await boot((code) => newTable(edit(code)));
    expect(await next.book('1', 'a', 50).catch((error: unknown) => error)).toMatchObject(expected);
    expect(await admin.query('SELECT paid FROM loan')).toEqual([{ paid: 50 }]);
  });
});
