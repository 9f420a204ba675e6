/* Sets pending payments up for tenants as the manual says: entities, migrations and outbox. No role is a superuser. */
import { execFileSync } from 'node:child_process';
import { rmSync } from 'node:fs';
import { join } from 'node:path';

import { LockService } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { DataSource, EventSubscriber, type TransactionStartEvent } from 'typeorm';

import { COMMITS } from '../../../compatibility/releases.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { createReplica } from './pending-replica.js';
import {
  fileOf,
  LIMITS_TEXT,
  POLICY,
  sqlOfLimits,
  VIEW,
  writePendingManual,
  writeUntenantedManual,
} from './policy-files.js';
import { type Manual, TENANTS } from './policy-replica.js';

const TEXT_COLUMN = `'text', { default: () => "current_setting('app.tenant')" }`;

/** The module of 1.4, in an application whose wallets have tenants, and whose payments and tasks have none. */
function filesOfRelease14(): Record<string, string> {
  const module = ['payment-flow', 'pending-payment', 'pending-payments.module'].map((file) => {
    const name = `src/pending-payments/${file}.ts`;
    return [name, execFileSync('git', ['show', `${COMMITS['1.4']}:apps/demo-billing/${name}`]).toString()];
  });
  return {
    ...Object.fromEntries(module),
    ...fileOf('docs/payments/pending.md', 'src/withdrawals.ts', {
      'class Wallet {': `class Wallet { @PrimaryColumn(${TEXT_COLUMN}) tenant?: string;`,
    }),
  };
}

describeOnDatabases(['postgres'], 'Setting up pending payments for tenants', (start) => {
  const opened = new Opened();
  const environment = { ...process.env };
  let admin: DataSource, role: string, ownerUrl: string;
  const bank = {
    send: jest.fn(async () => ({ status: 'PENDING' })),
    find: async () => ({ status: 'SUCCEEDED' }),
  };
  const column = async (sql: string) => (await admin.query<object[]>(sql)).flatMap(Object.values);
  const policyOf = (table: string, policy = POLICY): string => policy.replaceAll('invoice', table);

  async function load(folder: string): Promise<Manual> {
    opened.atEnd(async () => rmSync(folder, { recursive: true }));
    return import(join(folder, 'manual.ts'));
  }

  /** Connects as the tables' owner, with the application's entities and subscriber, as TypeORM's command line does. */
  async function ownerOf({ Task, TenantSubscriber, Wallet, Withdrawal }: Manual) {
    const entities = [Task, Wallet, Withdrawal];
    const db = new DataSource({ type: 'postgres', url: ownerUrl, entities, subscribers: [TenantSubscriber] });
    await db.initialize();
    opened.atEnd(() => db.destroy());
    await createLockTables(db);
    const generate = async (): Promise<string[]> =>
      (await db.driver.createSchemaBuilder().log()).upQueries.map(({ query }) => query);
    const run = (...statements: string[]): Promise<void> =>
      db.transaction(async (manager) => {
        for (const statement of statements) await manager.query(statement);
        await manager.query(`GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO ${role}`);
      });
    return { generate, run };
  }

  /** A replica whose sales, but not their payouts, get a receipt and a payout. */
  async function replicaOf(manual: Manual) {
    const { app, flow, lines } = await createReplica(manual, bank);
    opened.atEnd(() => app.close());
    flow.pollMs = 3_600_000; // only the test makes a row due
    flow.confirm = (manager: unknown, { id, requestId }: Manual) =>
      requestId.startsWith('sale') && manual.afterSale(manager, id);
    await app.init();
    const db = app.get(DataSource);
    const receipts: string[] = [];
    return {
      app,
      flow,
      lines,
      receipts,
      addWallet: (tenant: string, id: string) =>
        manual.tenants.run(tenant, () =>
          app
            .get(LockService)
            .withLock(flow.lockOf(id), () =>
              db.transaction((manager) => manager.save(manual.Wallet, { id, cents: 1_000 })),
            ),
        ),
      sell: (tenant: string, subjectId: string, requestId = 'sale'): Promise<Manual> =>
        manual.tenants.run(tenant, () => flow.start({ subjectId, requestId, cents: 100 })),
      async pollAll(): Promise<void> {
        await admin.query(`UPDATE withdrawal SET "checkAtMs" = 0 WHERE status = 'PENDING'`);
        await app.get(manual.PendingPayments).poll();
        await eventually(async () =>
          expect(await column('SELECT DISTINCT status FROM withdrawal')).toEqual(['SUCCEEDED']),
        );
      },
      /** Runs in no tenant, as a `@Cron()` does. */
      runTasks: (): Promise<void> =>
        manual.runTasks(db.manager, {
          receipt: async (id: string) => receipts.push((await flow.read(id)).tenant.toString()),
          payout: async (id: string) =>
            flow.start({ subjectId: (await flow.read(id)).subjectId, requestId: id, cents: 10 }),
        }),
    };
  }

  beforeEach(async () => {
    const database = opened.server(await start());
    const url = new URL(database.place);
    role = url.username = url.password = url.pathname.slice(1);
    process.env['DATABASE_URL'] = url.href;
    url.username = `${role}_owner`;
    ownerUrl = url.href;
    admin = await database.connect();
    await admin.query(`CREATE ROLE ${role} LOGIN PASSWORD '${role}';
      CREATE ROLE ${role}_owner LOGIN PASSWORD '${role}';
      GRANT CREATE ON SCHEMA public TO ${role}_owner`);
    opened.atEnd(() => admin.query(`DROP OWNED BY ${role}, ${role}_owner; DROP ROLE ${role}, ${role}_owner`));
    bank.send.mockClear();
  });
  afterAll(() => void (process.env = environment));

  it.each([
    ['text', TENANTS],
    ['uuid', ['0b9f6a52-3c1d-4e7a-9a55-6d2f8c1b7e44', '1c9f6a52-3c1d-4e7a-9a55-6d2f8c1b7e44']],
    ['integer', ['1', '2']],
  ])(
    'books each sale and runs its tasks inside its tenant, with tenants of type %s',
    async (type, tenants) => {
      const typed = (code: string): string => code.replaceAll('uuid', type);
      const otherColumn = typed(/each column `tenant` with `(.*?)`/.exec(LIMITS_TEXT)![1]!);
      const otherPolicy = POLICY.replace(/USING .*\)/, /policy as `(.*?)`/.exec(LIMITS_TEXT)![1]!);
      const tenantOfTask = type === 'integer' ? 'String(task.row.tenant)' : 'task.row.tenant';
      const isText = type === 'text';
      const manual = await load(
        writePendingManual((code) =>
          isText ? code : code.replaceAll(TEXT_COLUMN, otherColumn).replace('task.row.tenant', tenantOfTask),
        ),
      );
      const { generate, run } = await ownerOf(manual);
      if (!isText) await run(typed(sqlOfLimits('UUIDs as tenants')));
      const policies = ['wallet', 'withdrawal'].map((table) =>
        policyOf(table, isText ? POLICY : otherPolicy),
      );
      await run(...(await generate()), ...policies, VIEW);
      expect(await generate()).toEqual([]);

      const { addWallet, sell, pollAll, runTasks, receipts, flow, lines } = await replicaOf(manual);
      for (const tenant of tenants) await addWallet(tenant, 'w');
      for (const tenant of [...tenants, ...tenants]) await sell(tenant, 'w');
      await pollAll().then(runTasks).then(runTasks);

      expect(await column('SELECT DISTINCT pg_typeof(tenant)::text FROM withdrawal')).toEqual([type]);
      expect(receipts.sort()).toEqual(tenants);
      expect(await column('SELECT done FROM task')).toEqual([true, true, true, true]);
      expect(await column('SELECT cents FROM wallet')).toEqual([890, 890]);
      expect(bank.send).toHaveBeenCalledTimes(4);
      expect(await flow.tenantsWithProblems()).toEqual([]);
      expect(lines.filter((line) => /pending\.md|^P(ayment|olling) /.test(line))).toEqual([]);
    },
  );

  describe('from the tables of 1.4', () => {
    /** Each tenant has a booked sale whose tasks are open, and a sale in flight. */
    async function runRelease14() {
      const manual = await load(writeUntenantedManual(filesOfRelease14()));
      const { generate, run } = await ownerOf(manual);
      await run(...(await generate()), policyOf('wallet'));
      const old = await replicaOf(manual);
      for (const tenant of TENANTS) {
        await old.addWallet(tenant, `w-${tenant}`);
        const { id } = await old.sell(tenant, `w-${tenant}`, 'sale-booked');
        await manual.tenants.run(tenant, () => old.flow.settle(id));
        await old.sell(tenant, `w-${tenant}`);
      }
      return old;
    }

    it('keeps payments and tasks in flight, and sends none of them again', async () => {
      const old = await runRelease14();
      const manual = await load(writePendingManual());
      const { generate, run } = await ownerOf(manual);
      await run(sqlOfLimits('Tables that have rows'));
      await old.sell('north', 'w-north', 'between-migrations');
      await run(...(await generate()), policyOf('withdrawal'), VIEW);
      expect(await generate()).toEqual([]);

      const { sell, pollAll, runTasks, receipts } = await replicaOf(manual);
      for (const tenant of TENANTS)
        expect(await sell(tenant, `w-${tenant}`)).toMatchObject({ tenant, status: 'PENDING' });
      expect(bank.send).toHaveBeenCalledTimes(5);
      await pollAll().then(runTasks);
      expect(receipts.sort()).toEqual(['north', 'north', 'south', 'south']);
      expect(await column('SELECT DISTINCT done FROM task')).toEqual([true]);
      expect(await column('SELECT cents FROM wallet ORDER BY tenant')).toEqual([680, 780]);
      expect(bank.send).toHaveBeenCalledTimes(9);
    });

    it('stops each migration that would give a payment no tenant, or the wrong one', async () => {
      const old = await runRelease14();
      const { generate, run } = await ownerOf(await load(writePendingManual()));
      await expect(run(...(await generate()))).rejects.toThrow('payment_has_tenant');

      await old.addWallet('south', 'w-north');
      await expect(run(sqlOfLimits('Tables that have rows'))).rejects.toThrow('more than one row');
      await admin.query(`DELETE FROM wallet WHERE id = 'w-north'`);
      await expect(run(sqlOfLimits('Tables that have rows'))).rejects.toThrow('contains null values');

      await run(`ALTER TABLE withdrawal ADD tenant varchar(50) NOT NULL DEFAULT 'south'`);
      const statements = await generate();
      expect(statements).toContainEqual(expect.stringContaining('DROP COLUMN "tenant"'));
      await expect(run(...statements)).rejects.toThrow('payment_has_tenant');
      expect(await column('SELECT DISTINCT tenant FROM withdrawal')).toEqual(['south']);
    });
  });

  it('gives the rows of an application without tenants to its first tenant', async () => {
    const plain = await load(writeUntenantedManual());
    const before = await ownerOf(plain);
    await before.run(...(await before.generate()));
    const old = await replicaOf({ ...plain, options: {} });
    await old.addWallet('north', 'w');
    const { id } = await old.sell('north', 'w');

    const manual = await load(writePendingManual());
    const { generate, run } = await ownerOf(manual);
    const backfill = sqlOfLimits('Tables that have rows');
    const ofWallet = backfill
      .split('\n\n')[0]!
      .replace(/\(SELECT.*\)/, "'north'")
      .replaceAll('withdrawal', 'wallet');
    await run(ofWallet, backfill);
    await run(...(await generate()), policyOf('wallet'), policyOf('withdrawal'), VIEW);

    const { addWallet, sell } = await replicaOf(manual);
    await addWallet('south', 'w');
    expect(await sell('north', 'w')).toMatchObject({ id });
    expect(await column('SELECT cents FROM wallet ORDER BY tenant')).toEqual([900, 1_000]);
  });

  it('sends an application with a schema per tenant to a poller that settles its payments', async () => {
    const plain = await load(writeUntenantedManual());
    @EventSubscriber()
    class SchemaSubscriber {
      async afterTransactionStart({ queryRunner }: TransactionStartEvent) {
        const path = `${plain.tenants.getStore() ?? 'public'}, public`;
        await queryRunner.query("SELECT set_config('search_path', $1, true)", [path]);
      }
    }
    const manual = { ...plain, TenantSubscriber: SchemaSubscriber };
    const { generate, run } = await ownerOf(manual);
    await run(...(await generate()));
    for (const tenant of TENANTS) {
      await admin.query(`CREATE SCHEMA ${tenant} AUTHORIZATION ${role};
        CREATE TABLE ${tenant}.wallet (LIKE wallet INCLUDING ALL);
        CREATE TABLE ${tenant}.withdrawal (LIKE withdrawal INCLUDING ALL);
        ALTER TABLE ${tenant}.wallet OWNER TO ${role}; ALTER TABLE ${tenant}.withdrawal OWNER TO ${role}`);
    }
    const advice = 'With a schema per tenant, see nestjs-distributed-lock/docs/reference/payment-limits.md';
    const warned = await replicaOf(manual);
    expect(warned.lines).toContainEqual(expect.stringContaining(advice));
    warned.flow.tenancy = new manual.PaymentTenants(manual.tenants, 'withdrawal_times');
    await expect(warned.flow.checkTenancy()).rejects.toThrow(advice);

    const { addWallet, sell, flow, lines } = await replicaOf({
      ...manual,
      PendingPaymentsModule: class NoPoller {},
    });
    for (const tenant of TENANTS) {
      await addWallet(tenant, 'w');
      await sell(tenant, 'w', 'withdrawal');
      await admin.query(`UPDATE ${tenant}.withdrawal SET "checkAtMs" = 0`);
    }
    await manual.pollSchemas(flow, manual.tenants, TENANTS);
    for (const tenant of TENANTS)
      expect(await column(`SELECT status FROM ${tenant}.withdrawal`)).toEqual(['SUCCEEDED']);
    expect(lines).not.toContainEqual(expect.stringContaining(advice));
  });
});
