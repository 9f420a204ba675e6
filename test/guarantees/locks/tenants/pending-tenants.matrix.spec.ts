/* Runs the page for pending payments with the recipe for row-level security, as a role that owns no table. */
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { join } from 'node:path';

import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { COMMITS } from '../../../compatibility/releases.js';
import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { RUNNER, textOf } from '../../../support/processes/command-line.js';
import { rowsReadBy } from '../../../support/rows-read.js';
import { exportsOf, wallClock } from '../../idempotency/payments/recipe-files.js';
import { createReplica } from './pending-replica.js';
import { POLICY, sqlOfLimits, VIEW, writePendingManual } from './policy-files.js';
import { type Manual, TENANTS } from './policy-replica.js';

/** Each tenant has a wallet `w`. A trigger records each booking, with the tenant in which it ran. */
const TABLES = `
  CREATE TABLE wallet (tenant text, id text DEFAULT 'w', cents int DEFAULT 1000,
    "lockToken" bigint NOT NULL DEFAULT 0, PRIMARY KEY (tenant, id));
  INSERT INTO wallet SELECT unnest('{north,south,a,b,c,d,e}'::text[]);
  CREATE TABLE booking (line text);
  CREATE FUNCTION record_booking() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO booking VALUES (concat_ws(' ', current_setting('app.tenant'), NEW."requestId", NEW.status));
    RETURN NEW; END $$;
  CREATE TRIGGER booked AFTER UPDATE OF status ON withdrawal FOR EACH ROW EXECUTE FUNCTION record_booking();
  ${POLICY.replace(/invoice/g, 'wallet')} ${POLICY.replace(/invoice/g, 'withdrawal')} ${VIEW}`;

describeOnDatabases(['postgres'], 'Pending payments under row-level security', (start) => {
  const opened = new Opened();
  const environment = { ...process.env };
  let folder: string, manual: Manual, database: TestDatabase, admin: DataSource, role: string;
  /** The status of each transfer, by tenant and id. Each tenant has its own account at the bank. */
  const transfers = new Map<string, string>();
  const keyOf = (id: string): string => `${manual.tenants.getStore()} ${id}`;
  const bank = {
    send: async (id: string) => (transfers.set(keyOf(id), 'PENDING'), { status: 'PENDING' }),
    find: async (id: string) => (transfers.has(keyOf(id)) ? { status: transfers.get(keyOf(id)) } : null),
  };
  /** The bank pays out for north, and declines for all others. */
  const finish = (key: string) => transfers.set(key, key.startsWith('north') ? 'SUCCEEDED' : 'FAILED');
  const inTenant = (tenant: string, work: () => unknown): Promise<Manual> => manual.tenants.run(tenant, work);
  const makeDue = () => admin.query(`UPDATE withdrawal SET "checkAtMs" = 0 WHERE status = 'PENDING'`);
  const column = async (sql: string) => (await admin.query<object[]>(sql)).flatMap(Object.values);
  const bookings = () => column('SELECT line FROM booking ORDER BY 1');
  const cents = () => column(`SELECT cents FROM wallet WHERE tenant IN ('north', 'south') ORDER BY tenant`);

  async function replica(settings: object = {}, changes: object = {}) {
    const created = await createReplica({ ...manual, ...changes }, bank);
    const { app, flow } = created;
    const db = app.get(DataSource);
    Object.assign(flow, { pollMs: 3_600_000 }, settings); // only the test makes a row due
    opened.atEnd(() => app.close());
    await app.init();
    const spies = [flow.tenancy && jest.spyOn(flow.tenancy, 'enter'), jest.spyOn(flow, 'settle')];
    const poller: Manual = app.get(manual.PendingPayments);
    /** Waits for the claims and look-ups that the poller has started. */
    const drain = async (): Promise<void> => {
      for (const spy of spies) await Promise.allSettled(spy.mock.results.map(({ value }: Manual) => value));
    };
    return { ...created, db, poller, drain, poll: (): Promise<void> => poller.poll().then(drain) };
  }

  beforeAll(async () => {
    folder = writePendingManual();
    manual = await import(join(folder, 'manual.ts'));
  });
  afterAll(() => {
    process.env = environment;
    rmSync(folder, { recursive: true });
  });
  beforeEach(async () => {
    database = opened.server(await start());
    const url = new URL(database.place);
    role = url.username = url.password = url.pathname.slice(1);
    admin = await database.connect({ entities: [manual.Withdrawal], synchronize: true });
    await createLockTables(admin);
    await admin.query(`${TABLES} CREATE ROLE ${role} LOGIN PASSWORD '${role}'; CREATE ROLE ${role}_owner;
      ALTER TABLE withdrawal OWNER TO ${role}_owner; ALTER VIEW withdrawal_times OWNER TO ${role}_owner;
      GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO ${role}`);
    opened.atEnd(() => admin.query(`DROP OWNED BY ${role}, ${role}_owner; DROP ROLE ${role}, ${role}_owner`));
    process.env['DATABASE_URL'] = url.href;
    transfers.clear();
  });

  it('books once after a webhook, a missing webhook, a crash and an overdue payment', async () => {
    const child = spawn(process.execPath, [RUNNER, join(folder, 'crash.ts')], { env: process.env });
    const [said, complained] = [textOf(child.stdout), textOf(child.stderr)];
    const [, signal] = await once(child, 'close');
    expect(signal ?? complained()).toBe('SIGKILL');
    JSON.parse(said()).forEach(finish);
    await admin.query('DELETE FROM lock_lease');

    const [one, other] = [await replica(), await replica()];
    for (const tenant of TENANTS) {
      const sent = await one.withdraw(tenant, 'webhook', 2);
      finish(`${tenant} ${sent.id}`);
      await Promise.all([one, other].map(({ flow }) => inTenant(sent.tenant, () => flow.settle(sent.id))));
      finish(`${tenant} ${(await one.withdraw(tenant, 'missing', 4)).id}`);
      await one.withdraw(tenant, 'overdue', 8);
    }
    expect(await bookings()).toEqual(['north webhook SUCCEEDED', 'south webhook FAILED']);
    expect(await one.flow.tenantsWithProblems()).toEqual([]);

    await admin.query(`UPDATE withdrawal SET "overdueAtMs" = 0 WHERE "requestId" = 'overdue'`);
    expect(await one.flow.tenantsWithProblems()).toEqual(TENANTS);
    await makeDue();
    await eventually(async () => {
      await Promise.all([one, other].map(({ poller, drain }) => poller.tick().then(drain)));
      expect(await one.flow.mayHaveDueRows()).toBe(false);
    }, 30_000);
    expect(await cents()).toEqual([985, 992]);

    for (const tenant of TENANTS) {
      const listed = await inTenant(tenant, () => one.flow.problems());
      expect(listed).toMatchObject([{ tenant, requestId: 'overdue', problem: 'overdue' }]);
      await inTenant(tenant, () =>
        one.flow.resolve(listed[0].id, tenant === 'north' ? 'SUCCEEDED' : 'FAILED'),
      );
      expect(await other.withdraw(tenant, 'crash')).toMatchObject({ tenant, requestId: 'crash' });
    }
    const requests = ['crash', 'missing', 'overdue', 'webhook'];
    expect(await bookings()).toEqual([
      ...requests.map((request) => `north ${request} SUCCEEDED`),
      ...requests.map((request) => `south ${request} FAILED`),
    ]);
    expect([await cents(), transfers.size, await one.flow.tenantsWithProblems()]).toEqual([
      [985, 1_000],
      8,
      [],
    ]);
    expect(
      [...one.lines, ...other.lines]
        .filter((line) => /^P(ayment|olling) /.test(line))
        .map((line) => line.split(' in ')[1])
        .sort(),
    ).toEqual(TENANTS.map((tenant) => `tenant ${tenant}: overdue`));
  });

  it('shows a payment only to its tenant, and rejects a call without one', async () => {
    const { flow, withdraw, db } = await replica({ abort: async ({ id }: Manual) => finish(keyOf(id)) });
    const send = jest
      .spyOn(flow, 'send')
      .mockImplementation(async (row: Manual) => ({ ...(await bank.send(row.id)), detail: row.tenant }));
    const { id, detail } = await withdraw('south', 'a');
    expect([detail, send.mock.calls.length]).toEqual(['south', 1]);
    for (const method of ['read', 'settle', 'cancel', 'resolve']) {
      expect(await inTenant('north', () => flow[method](id, 'FAILED'))).toBeNull();
      await expect(flow[method](id, 'FAILED')).rejects.toThrow('outside a tenant');
    }
    await expect(flow.start({ subjectId: 'w', requestId: 'b', cents: 1 })).rejects.toThrow(
      'outside a tenant',
    );
    await expect(flow.problems()).rejects.toThrow('call tenantsWithProblems()');
    await expect(db.query('DELETE FROM withdrawal_times')).rejects.toThrow('cannot delete from view');
    expect(await inTenant('south', () => flow.cancel(id))).toMatchObject({ status: 'FAILED' });
    expect([await bookings(), await cents()]).toEqual([['south a FAILED'], [1_000, 1_000]]);
  });

  it('keeps payments with equal ids apart, and lists money that comes back', async () => {
    const { flow, withdraw, poll } = await replica();
    const [{ id }] = [await withdraw('north', 'a'), await withdraw('south', 'a')];
    const [key] = await column(
      `SELECT conname FROM pg_constraint WHERE conrelid = 'withdrawal'::regclass AND contype = 'p'`,
    );
    await admin.query(`ALTER TABLE withdrawal DROP CONSTRAINT "${key}", ADD PRIMARY KEY (tenant, id);
      UPDATE withdrawal SET id = '${id}'`);
    for (const tenant of TENANTS) finish(`${tenant} ${id}`);
    await makeDue().then(poll);
    expect([await bookings(), await cents()]).toEqual([
      ['north a SUCCEEDED', 'south a FAILED'],
      [999, 1_000],
    ]);

    transfers.set(`north ${id}`, 'FAILED');
    await admin.query('UPDATE withdrawal SET "checkAtMs" = 0').then(poll);
    expect(await flow.tenantsWithProblems()).toEqual(['north']);
  });

  it('sends no statement for 1,000 idle tenants, and shares the rate once they are due', async () => {
    const { db, flow, withdraw, poll, poller } = await replica();
    await withdraw('north', 'a');
    const log = jest.spyOn(db.logger, 'logQuery');
    const statementsOf = async (work: () => Promise<void>): Promise<number> => {
      log.mockClear();
      await work();
      return log.mock.calls.filter(([sql]) => /withdrawal|app\.tenant/.test(sql)).length;
    };
    const alone = await statementsOf(() => makeDue().then(poll));
    await admin.query(`INSERT INTO withdrawal (tenant, id, "subjectId", "requestId", fingerprint, status,
        "providerStatus", cents, "createdAtMs", "checkAtMs", "overdueAtMs")
      SELECT 't' || n, gen_random_uuid(), 'w', r, '', 'PENDING', 'PENDING', 1, 0, 9e12, 9e12 + r
      FROM generate_series(1, 1000) n, generate_series(1, 5) r`);
    expect(await statementsOf(() => poller.tick())).toBe(1);
    await admin.query(`UPDATE withdrawal SET "checkAtMs" = 0 WHERE tenant = 'north'`);
    expect(await statementsOf(poll)).toBe(alone);

    const find = jest.spyOn(flow, 'find');
    await makeDue().then(poll).then(poll);
    const asked = find.mock.calls.map(([row]: Manual) => row.tenant);
    expect([asked.length, new Set(asked).size]).toEqual([8, 8]);
  });

  it.each([
    ['5%', 5_000],
    ['all', 100_000],
  ])('reads few of 100,000 rows in an idle poll, if the statistics call %s of them due', async (_, due) => {
    // The due times are not in the order of the table, or the planner would like their index better.
    await admin.query(`ALTER TABLE withdrawal SET (autovacuum_enabled = off);
      INSERT INTO withdrawal (tenant, id, "subjectId", "requestId", fingerprint, status, cents, "createdAtMs",
        "finishedAtMs", "checkAtMs")
      SELECT 't' || n % 2000, n, 'w', n, '', 'SUCCEEDED', 1, 0, 0, rank + (rank >= ${due})::int * 9e12
      FROM generate_series(1, 100000) n, LATERAL (SELECT n * 7919 % 100000 AS rank) ranks;
      ANALYZE withdrawal;
      UPDATE withdrawal SET "checkAtMs" = "checkAtMs" + 9e12 WHERE "checkAtMs" < 9e12`);
    await admin.destroy();
    const read = await rowsReadBy(database, async () => {
      const { app, flow } = await createReplica(manual, bank);
      await app.init();
      try {
        expect(await flow.mayHaveDueRows()).toBe(false);
        await flow.pollTenants(flow.tenancy);
      } finally {
        await app.close();
      }
    }).finally(() => admin.initialize());
    expect(read['withdrawal']).toBeLessThan(10);
  });

  it.each(['find()', 'entering them'])(
    'leaves a live tenant most look-ups beside nine closed ones, for which %s fails',
    async (failing) => {
      const { skip, restore } = wallClock();
      opened.atEnd(async () => restore());
      const closed = (): Promise<never> => Promise.reject(new Error('closed'));
      const run = (tenant: string, work: () => unknown) =>
        failing === 'find()' || tenant === 'north' ? inTenant(tenant, work) : closed();
      const find = jest.fn(async (row: Manual) =>
        row.tenant === 'north' ? { status: 'SUCCEEDED' } : closed(),
      );
      const tenancy = new manual.PaymentTenants({ run }, 'withdrawal_times');
      const { poll, lines } = await replica({ tenancy, find });
      await admin.query(`INSERT INTO withdrawal (tenant, id, "subjectId", "requestId", fingerprint, status,
          "providerStatus", cents, "createdAtMs", "finishedAtMs", "checkAtMs")
        SELECT CASE n WHEN 0 THEN 'north' ELSE 'closed' || n END, gen_random_uuid(), r, r, '', 'SUCCEEDED',
          'SUCCEEDED', 1, 0, ${Date.now()} - r, 0
        FROM generate_series(0, 9) n, generate_series(1, 60) r`);
      const failures = (): number => lines.filter((line) => line.endsWith('Error: closed')).length;
      for (let second = 0; second < 6; second++) await poll();
      expect([find.mock.calls.filter(([row]) => row.tenant === 'north').length, failures()]).toEqual([21, 9]);

      skip(30_000);
      for (let second = 0; second < 3; second++) await poll();
      expect(failures()).toBe(18);
    },
  );

  it("books for the others while one tenant's hooks hang, with the advised timeouts", async () => {
    await admin.query(sqlOfLimits('Hooks that hang').replaceAll(' app ', ` ${role} `).replace('10s', '2s'));
    const hang = deferred();
    let hanging = 0;
    const confirm = (_: unknown, { tenant }: Manual) => tenant === 'south' && (hanging++, hang.promise);
    const { poller, drain, withdraw } = await replica({ confirm, lookUpsPerSecond: 20 });
    opened.atEnd(() => (hang.resolve(), drain()));
    await admin.query(`INSERT INTO withdrawal (tenant, id, "subjectId", "requestId", fingerprint, status,
        "providerStatus", cents, "createdAtMs", "checkAtMs", "overdueAtMs")
      SELECT 'south', gen_random_uuid(), n, n, '', 'PENDING', 'PENDING', 1, 0, n, 9e12 FROM generate_series(1, 10) n`);
    for (const id of await column('SELECT id FROM withdrawal')) transfers.set(`south ${id}`, 'SUCCEEDED');
    await poller.poll();
    await eventually(() => expect(hanging).toBe(10)); // the size of the pool

    finish(`north ${(await withdraw('north', 'a')).id}`);
    await admin.query(`UPDATE withdrawal SET "checkAtMs" = 0 WHERE tenant = 'north'`);
    await poller.poll();
    await drain();
    expect(await bookings()).toEqual(['north a SUCCEEDED']);
    expect(await column(`SELECT DISTINCT problem FROM withdrawal WHERE tenant = 'south'`)).toEqual([
      'booking-failed',
    ]);
  });

  it('gives a single busy tenant the whole rate', async () => {
    const { flow, withdraw, poll, poller } = await replica();
    for (const request of 'abcde') await withdraw('north', request);
    await poller.tick();
    const find = jest.spyOn(flow, 'find');
    await makeDue().then(poll);
    expect(find).toHaveBeenCalledTimes(4);
  });

  it('polls the others while tenants fail or hang, and those too once they recover', async () => {
    const recovery = deferred();
    const entered: string[] = [];
    let failing = ['b', 'c', 'd', 'e'];
    const run = async (tenant: string, work: () => unknown): Promise<void> => {
      entered.push(tenant);
      if (tenant === 'a') await recovery.promise;
      if (failing.includes(tenant)) throw new Error('suspended');
      await inTenant(tenant, work);
    };
    const tenancy = new manual.PaymentTenants({ run }, 'public.withdrawal_times');
    const { withdraw, poller, poll, drain, lines } = await replica({ tenancy });
    for (const tenant of ['a', ...failing, 'north']) finish(`${tenant} ${(await withdraw(tenant, 'r')).id}`);
    await poller.tick();
    await makeDue();
    for (let i = 0; i < 3; i++) await poller.poll();
    await eventually(async () => expect(await bookings()).toEqual(['north r SUCCEEDED']));
    expect(entered.filter((tenant) => tenant === 'a')).toHaveLength(1);
    expect(lines).toContain('Polling in tenant b: Error: suspended');

    failing = [];
    recovery.resolve();
    await drain().then(poll);
    expect(await bookings()).toEqual([
      ...[...'abcde'].map((tenant) => `${tenant} r FAILED`),
      'north r SUCCEEDED',
    ]);
  });

  it('warns of a flow without tenancy, whose payments a replica with tenancy settles', async () => {
    const [without, other] = [await replica({ tenancy: undefined }), await replica()];
    const warnings = [without, other].map(
      ({ lines }) => lines.filter((line) => line.includes('set the tenancy')).length,
    );
    expect(warnings).toEqual([1, 0]);
    await expect(without.flow.tenantsWithProblems()).rejects.toThrow('needs a tenancy');
    const { id } = await without.withdraw('south', 'a');
    finish(`south ${id}`);
    await makeDue().then(other.poll);
    expect(await without.withdraw('south', 'a')).toMatchObject({ id, status: 'FAILED' });
    expect(await bookings()).toEqual(['south a FAILED']);
  });

  it('warns of a materialized view, and of a missing forRoot({ tenant })', async () => {
    const warnings = async (settings?: object, changes?: object): Promise<string[]> =>
      (await replica(settings, changes)).lines.filter((line) => line.includes('docs/payments/pending.md'));
    const missingOption = expect.stringContaining('forRoot({ tenant })');
    expect(await warnings({}, { options: {} })).toEqual([missingOption]);
    expect(await warnings({ tenancy: undefined }, { options: {} })).toEqual([
      missingOption,
      expect.stringContaining('set the tenancy'),
    ]);

    const grant = `GRANT SELECT ON withdrawal_times TO ${role}; ALTER TABLE withdrawal_times OWNER TO ${role}_owner`;
    await admin.query(`DROP VIEW withdrawal_times; ${VIEW.replace('VIEW', 'MATERIALIZED VIEW')} ${grant}`);
    expect(await warnings()).toEqual([expect.stringContaining('is a materialized view')]);
    await admin.query(`DROP MATERIALIZED VIEW withdrawal_times; ${VIEW} ${grant}`);
    expect(await warnings()).toEqual([]);
  });

  it('settles what a replica of 1.4 has started, which keeps running', async () => {
    const file = 'src/pending-payments/payment-flow.ts';
    const source = execFileSync('git', ['show', `${COMMITS['1.4']}:apps/demo-billing/${file}`]).toString();
    const page = await exportsOf('docs/payments/pending.md', (code) =>
      code.includes('export abstract class PaymentFlow') ? source : code,
    );
    const old = await createReplica({ ...manual, ...page, PendingPaymentsModule: class NoPoller {} }, bank);
    opened.atEnd(() => old.app.close());
    await old.app.init();
    const { poll } = await replica();
    for (const tenant of TENANTS) finish(`${tenant} ${(await old.withdraw(tenant, 'a')).id}`);
    await makeDue();
    expect(await old.flow.mayHaveDueRows()).toBe(false); // so its poller takes no tick away
    await poll();
    await expect(old.withdraw('south', 'a')).rejects.toThrow('duplicate key');
    expect(await bookings()).toEqual(['north a SUCCEEDED', 'south a FAILED']);
    expect([await cents(), transfers.size]).toEqual([[999, 1_000], 2]);
  });

  it('rejects a setup that would mix or miss tenants, and accepts the advised fix', async () => {
    const { poller, flow } = await replica();
    const security = (verb: string): string => `ALTER TABLE withdrawal ${verb} ROW LEVEL SECURITY`;
    const replacedView = VIEW.replace('CREATE', 'CREATE OR REPLACE');
    const grant = `GRANT SELECT ON withdrawal_times TO ${role}`;
    for (const [mistake, message, fix] of [
      [security('DISABLE'), 'No row-level security applies', security('ENABLE')],
      [`ALTER ROLE ${role} BYPASSRLS`, 'nor bypasses', `ALTER ROLE ${role} NOBYPASSRLS`],
      [security('FORCE'), 'set NO FORCE ROW LEVEL SECURITY', security('NO FORCE')],
      [security('FORCE'), 'would be affected by row-level security', `ALTER ROLE ${role}_owner BYPASSRLS`],
      [`REVOKE ALL ON withdrawal_times FROM ${role}`, 'permission denied', grant],
      [
        'DROP VIEW withdrawal_times',
        'does not exist',
        `${VIEW} ${grant}; ALTER VIEW withdrawal_times OWNER TO ${role}_owner`,
      ],
      [
        `CREATE TABLE refund (LIKE withdrawal); ALTER TABLE refund OWNER TO ${role}_owner;
          ${replacedView.replace('FROM withdrawal', 'FROM refund')}`,
        'Give each flow its own view',
        replacedView,
      ],
    ] as const) {
      await admin.query(mistake);
      await expect(poller.onModuleInit()).rejects.toThrow(message);
      await admin.query(fix);
      await flow.checkTenancy();
    }
  });

  it('leaves TypeORM nothing to migrate in the table that it has created', async () => {
    expect((await admin.driver.createSchemaBuilder().log()).upQueries).toEqual([]);
  });
});
