// Runs the README's service with @avallone-io/rls, which gives each request a copy of the DataSource. That package needs
// TypeORM 0.3, so typeorm-0.3-packages.matrix.spec.ts runs the real one. TypeORM 1 gets a copy of the same kind.
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import type { LockService } from 'nestjs-distributed-lock';
import { createLockTables, fencedTransaction, readAndFence } from 'nestjs-distributed-lock/typeorm';
import * as typeorm from 'typeorm';
import type { DataSource, EntityManager, ObjectLiteral } from 'typeorm';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { elsewhere } from '../../../support/owners.js';
import { copyForTenant } from '../../fences/differential/extensions/wrappers.js';
import { exportsOf } from '../../idempotency/payments/recipe-files.js';
import { Applications } from '../../checks/application.js';
import { bootLoans, type Loans, supersede } from './boot-loans.js';

const TENANT = "nullif(current_setting('rls.tenant_id', true), '')";

function copyOf(dataSource: DataSource, tenantId: string): DataSource {
  if (!('getConnection' in typeorm))
    return copyForTenant(dataSource, () => `SET rls.tenant_id = '${tenantId}'`);
  // The package's main file would load its own, older Nest.
  const { RLSConnection } = jest.requireActual<{
    RLSConnection: new (original: DataSource, tenancy: object) => DataSource;
  }>('@avallone-io/rls/dist/common');
  return new RLSConnection(dataSource, { tenantId, actorId: 1 });
}

describeOnDatabases(['postgres'], "the README's service with row-level security", (start) => {
  const role = `tenants_${randomUUID().slice(0, 8)}`;
  let database: TestDatabase;
  let admin: DataSource;
  let Loan: new () => ObjectLiteral, Instalment: new () => ObjectLiteral, LoansService: new () => Loans;
  let apps: Applications;
  let dataSource: DataSource;
  let locks: LockService;
  let loans: Loans;

  beforeAll(async () => {
    ({ Loan, Instalment, LoansService } = await exportsOf('README.md'));
    database = await start();
    admin = await database.connect({ entities: [Loan, Instalment], synchronize: true });
    await createLockTables(admin);
    // A session without a tenant sees no loan, but all instalments. So a lost tenant shows in both directions.
    await admin.query(`
      CREATE EXTENSION citext;
      ALTER TABLE loan ALTER id TYPE citext;
      ALTER TABLE loan ADD tenant text DEFAULT ${TENANT}, ENABLE ROW LEVEL SECURITY;
      ALTER TABLE instalment ADD tenant text DEFAULT ${TENANT}, ENABLE ROW LEVEL SECURITY;
      CREATE POLICY own ON loan USING (tenant = ${TENANT});
      CREATE POLICY own ON instalment USING (tenant = ${TENANT} OR ${TENANT} IS NULL);
      CREATE ROLE ${role} LOGIN;
      GRANT ALL ON ALL TABLES IN SCHEMA public TO ${role};
      GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO ${role}`);
  });
  afterEach(() => apps.close());
  afterAll(() => admin.query(`DROP OWNED BY ${role}; DROP ROLE ${role}`).finally(() => database.stop()));

  async function boot(mode: 'enforce' | 'observe'): Promise<void> {
    await admin.query(`DELETE FROM loan; DELETE FROM instalment; DELETE FROM lock_fence WHERE key LIKE '%loan:%';
      INSERT INTO loan (id, paid, tenant) VALUES ('1', 0, 'a'), ('2', 7, 'b');
      INSERT INTO instalment ("loanId", "paymentId", cents, tenant) VALUES ('2', 'old', 7, 'b')`);
    const url = Object.assign(new URL(database.place), { username: role }).href;
    apps = new Applications();
    dataSource = await database.connect({ url, entities: [Loan, Instalment] });
    ({ loans, locks } = await bootLoans(apps, LoansService, dataSource, mode));
  }

  const managerOf = (tenant: string) => copyOf(dataSource, tenant).manager;
  const loansOn = (manager: EntityManager): Loans => Object.assign(loans, { manager });
  const stored = async () => {
    const rows = await admin.query<{ line: string }[]>(`
      SELECT concat_ws(' ', tenant, 'has paid', paid) AS line FROM loan
      UNION ALL SELECT concat_ws(' ', tenant, "paymentId", cents) FROM instalment`);
    return rows.map(({ line }) => line).sort();
  };
  const OF_B = ['b has paid 7', 'b old 7'];
  const pay = (manager: EntityManager) =>
    manager.insert(Instalment, { loanId: '1', paymentId: 'p', cents: 5 });

  const FENCED_PAYMENTS: Record<string, (manager: EntityManager) => Promise<unknown>> = {
    'fencedTransaction({ manager }) in a transaction': (own) =>
      own.transaction((manager) => fencedTransaction(pay, { manager })),
    'fencedTransaction({ dataSource })': (own) => fencedTransaction(pay, { dataSource: own.connection }),
    'readAndFence() in a transaction': (own) =>
      own.transaction(async (manager) => (await readAndFence(Loan, '1', { manager })) && pay(manager)),
    'readAndFence() without a transaction': async (manager) =>
      (await readAndFence(Loan, '1', { manager })) && pay(manager),
  };

  describe.each(['enforce', 'observe'] as const)('in mode %s', (mode) => {
    beforeEach(() => boot(mode));

    it("keeps another tenant's rows out of reach", async () => {
      expect(await managerOf('b').count(Instalment)).toBe(1);
      expect(await managerOf('a').count(Instalment)).toBe(0);
      await expect(loansOn(managerOf('a')).book('2', 'p', 5)).rejects.toMatchObject({ status: 404 });
      await locks.withLock('loan:2', () => managerOf('a').update(Loan, '2', { paid: 0 }));

      expect(await stored()).toEqual(['a has paid 0', ...OF_B]);
    });

    it('books once for its tenant, without a warning', async () => {
      apps.logged.length = 0;
      const booked = await loansOn(managerOf('a')).book('1', 'p', 5);
      expect(await loansOn(managerOf('a')).book('1', 'p', 5)).toEqual(booked);

      expect(await stored()).toEqual(['a has paid 5', 'a p 5', ...OF_B]);
      expect(apps.logged).toEqual([]);
    });

    it.each(Object.entries(FENCED_PAYMENTS))('keeps the tenant with %s', async (_name, write) => {
      await managerOf('b').count(Loan);
      await locks.withLock('loan:1', () => write(managerOf('a')));

      expect(await stored()).toEqual(['a has paid 0', 'a p 5', ...OF_B]);
    });
  });

  it('confirms only one of two equal payments in two spellings', async () => {
    await boot('enforce');
    await admin.query("UPDATE loan SET id = 'LN-1' WHERE id = '1'");
    const book = (loanId: string, paymentId: string) => loansOn(managerOf('a')).book(loanId, paymentId, 5);
    const afterLoad = jest.fn().mockImplementationOnce(() => elsewhere(() => book('LN-1', 'first')));
    dataSource.subscribers.push({ listenTo: () => Loan, afterLoad });

    await expect(book('ln-1', 'second')).rejects.toThrow('use-one-spelling');
    const saveCopy = () => managerOf('a').save(Loan, { id: 'LN-1', paid: 5 });
    await expect(locks.withLock('loan:ln-1', saveCopy)).rejects.toThrow('another spelling');
    await locks.withLock('loan:other', saveCopy);
    expect(await stored()).toEqual(['a first 5', 'a has paid 5', ...OF_B]);

    await book('LN-1', 'second');
    expect(await stored()).toEqual(['a first 5', 'a has paid 10', 'a second 5', ...OF_B]);
  });

  it("the changelog's query finds a payment that was lost in another spelling", async () => {
    await boot('enforce');
    await admin.query(`UPDATE loan SET id = 'LN-1', paid = 5 WHERE id = '1';
      INSERT INTO instalment ("loanId", "paymentId", cents) VALUES ('LN-1', 'p', 5), ('ln-1', 'q', 5)`);
    const steps = readFileSync(join(REPOSITORY, 'CHANGELOG.md'), 'utf8');

    expect(await admin.query(/SELECT loan\.id[^;]*citext.*?;/s.exec(steps)![0])).toEqual([
      { id: 'LN-1', missing: '5' },
    ]);
  });

  describe('rejects a stale owner', () => {
    beforeEach(() => boot('enforce'));

    it.each(
      Object.entries<(manager: EntityManager) => Promise<unknown>>({
        ...FENCED_PAYMENTS,
        'save()': (manager) => manager.save(Loan, { id: '1', paid: 9 }),
        'update()': (manager) => manager.update(Loan, '1', { paid: 9 }),
        'remove()': (manager) => manager.remove(Loan, { id: '1' }),
        'delete()': (manager) => manager.delete(Loan, '1'),
      }),
    )('in %s', async (_name, write) => {
      const stale = locks.withLock('loan:1', () =>
        supersede(admin, 'loan:1').then(() => write(managerOf('a'))),
      );

      await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await stored()).toEqual(['a has paid 0', ...OF_B]);
    });

    // With 0 cents the loan needs no UPDATE, so no statement fails.
    it.each([5, 0])('in book() of %d cents, and the next request commits nothing of it', async (cents) => {
      dataSource.subscribers.push({ listenTo: () => Loan, afterLoad: () => supersede(admin, 'loan:1') });

      await expect(loansOn(managerOf('a')).book('1', 'p', cents)).rejects.toMatchObject({
        code: 'FENCED_OUT',
      });

      await loansOn(managerOf('b')).book('2', 'q', 1);
      expect(await stored()).toEqual(['a has paid 0', 'b has paid 8', 'b old 7', 'b q 1']);
    });
  });
});
