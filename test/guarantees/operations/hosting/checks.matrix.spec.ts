// What `doctor` and the boot say about a hosted PostgreSQL, and the SQL that closes our tables.

import { Module } from '@nestjs/common';
import { TypeOrmModule } from '@nestjs/typeorm';
import {
  DistributedLockModule,
  type DistributedLockOptions,
  type LockError,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { sqlDatabase, sqlIdempotencyStore, sqlStore } from 'nestjs-distributed-lock/sql';
import { Pool } from 'pg';
import { DataSource, type TransactionStartEvent } from 'typeorm';

import { loggedApp } from '../../../nest/setups/logged-app.js';
import { Opened } from '../../../support/opened.js';
import { processNumberOfPostgres, startPooler } from '../../../support/pooler.js';
import { runCommand } from '../../../support/processes/command-line.js';
import { describeWithServers, startPgBouncer } from '../../../support/servers/index.js';
import { codeBelow } from '../../manual/section-code.js';
import { boot, loadGuide, migrate, PAGE, startHost } from './hosted-shop.js';

const TABLES = [
  'idempotency_record',
  'idempotency_record_journal',
  'lock_fence',
  'lock_lease',
  'lock_process',
];

async function doctor(url: string, ...more: string[]) {
  const { code, said, complained } = await runCommand(['doctor', '--fence', url, ...more], url);
  return { code, text: said + complained };
}

describeWithServers(['postgres', 'pgbouncer'], 'doctor behind a proxy', () => {
  const opened = new Opened();

  it('passes although the process id is invented, and promises no room', async () => {
    const { server, url } = await startHost(opened);
    await migrate(0);
    const proxy = opened.server(await startPooler(server.port, processNumberOfPostgres));
    const { code, text } = await doctor(url.replace(`:${server.port}`, `:${proxy.port}`), '--replicas', '20');
    expect(code).toBe(0);
    expect(text).toMatch(/limit that could not be checked.*opens up to 32/);
    expect(text).not.toContain('room for');
  });

  it.each([
    ['transaction', 0, 'is a pooler'],
    ['statement', 1, 'rejects transactions'],
  ] as const)('exits for PgBouncer in %s mode with %i', async (mode, code, reason) => {
    const { server } = await startHost(opened);
    await migrate(0);
    const { url } = opened.server(await startPgBouncer(server, 20, mode));
    expect(await doctor(url)).toEqual({ code, text: expect.stringContaining(reason) });
  });
});

describeWithServers(['postgres'], 'default grants to the roles of a data API', () => {
  const opened = new Opened();
  let host: Awaited<ReturnType<typeof startHost>>;

  beforeEach(async () => {
    host = await startHost(opened);
    await host.admin.query(`
      CREATE ROLE anon; CREATE ROLE authenticated; GRANT authenticated TO billing_app;
      ALTER DEFAULT PRIVILEGES FOR ROLE billing_app GRANT ALL ON TABLES TO anon, authenticated`);
    await migrate(1);
  });

  async function rowsOf(role: string, sql: string): Promise<unknown[] | undefined> {
    return [await host.admin.query(`SET LOCAL ROLE ${role}; ${sql}`)].flat().at(-1)?.rows;
  }

  async function payAs(role: string): Promise<void> {
    const { BillingModule, BillingService } = await loadGuide();
    const app = await boot(opened, BillingModule);
    app.get(DataSource).subscribers.push({
      afterTransactionStart: ({ queryRunner }: TransactionStartEvent) =>
        queryRunner.query(`SET LOCAL ROLE ${role}`),
    });
    await app.get(BillingService).pay(1, 'a', 'tok_visa');
    expect(await host.count("invoice WHERE status = 'PAID'")).toBe(1);
  }

  const SILENT = { code: 0, text: expect.not.stringContaining('data API') };

  async function bootError(options: Partial<DistributedLockOptions> = {}): Promise<string> {
    const booted = loggedApp(opened, { store: sqlStore({ database: host.url }), ...options });
    return booted.then(
      () => '',
      (error: LockError) => `${error.code} ${error.message}`,
    );
  }

  const fixIn = (text: string) => /REVOKE [^;]*;/.exec(text)![0];

  it('are reported once by doctor, unless the roles cannot use the schema', async () => {
    const { code, text } = await doctor(host.url);
    expect(code).toBe(1);
    expect(text.match(/REVOKE [^;]*/g)).toEqual([
      `REVOKE ALL ON ${TABLES.join(', ')} FROM PUBLIC, anon, authenticated`,
    ]);
    await host.admin.query('REVOKE USAGE ON SCHEMA public FROM PUBLIC');
    expect(await doctor(host.url)).toEqual(SILENT);
  });

  it('fail the boot, whose REVOKE closes all tables and lets a payment work', async () => {
    const error = await bootError();
    expect(error).toMatch(/^LOCK_CONFIG_INVALID .*data API/);
    await rowsOf('billing_app', fixIn(error));
    await payAs('billing_app');
    for (const table of TABLES)
      await expect(rowsOf('anon', `TABLE ${table}`)).rejects.toThrow('permission denied');
  });

  it('fail the boot for renamed tables of records, also if the locks are elsewhere', async () => {
    await rowsOf('billing_app', codeBelow(PAGE, 'Close our tables to a data API'));
    const database = sqlDatabase(host.url, { createTables: true });
    const store = () => sqlIdempotencyStore({ database, table: 'Results' });
    const options = { store: 'memory:', idempotency: { store } };
    const fix = fixIn(await bootError(options));
    expect(fix).toBe('REVOKE ALL ON "Results" FROM PUBLIC, anon, authenticated;');
    await rowsOf('billing_app', fix);
    expect(await bootError(options)).toBe('');
  });

  it('fail the boot of the TypeORM guard, if the stores are elsewhere', async () => {
    const { Invoice } = await loadGuide();
    const options = { type: 'postgres', url: host.url, entities: [Invoice], retryAttempts: 0 } as const;
    @Module({
      imports: [TypeOrmModule.forRoot(options), DistributedLockModule.forRoot({ store: 'memory:' })],
    })
    class Shop {}
    await rowsOf('billing_app', fixIn(await boot(opened, Shop).then(String, String)));
    await boot(opened, Shop);
    await expect(rowsOf('anon', 'DELETE FROM lock_fence')).rejects.toThrow('permission denied');
  });

  it('fail the opening of a FencedDatabase, if the stores are elsewhere', async () => {
    const pool = new Pool({ connectionString: host.url });
    const locks = new LockService({ stores: { default: memoryStore() } });
    const database = new FencedDatabase({
      adapter: pgAdapter(pool),
      database: host.url,
      keys: ['invoice:<id>'],
      locks,
    });
    opened.atEnd(() => Promise.all([database.close(), locks.close(), pool.end()]));
    await expect(database.open()).rejects.toThrow(/REVOKE ALL ON .*lock_fence/);
  });

  it("are accepted for the application's own table that has one of our names", async () => {
    await rowsOf('billing_app', codeBelow(PAGE, 'Close our tables to a data API'));
    await rowsOf('billing_app', 'DROP TABLE idempotency_record; CREATE TABLE idempotency_record (id int)');
    expect(await bootError()).toBe('');
  });

  it('are accepted for the role that the application logs in as', async () => {
    await host.admin.query(`ALTER ROLE authenticated LOGIN; REVOKE ALL ON ${TABLES.join()} FROM anon`);
    const database = host.url.replace('billing_app@', 'authenticated@');
    expect(await bootError({ store: sqlStore({ database }) })).toBe('');
  });

  it("end with the page's REVOKE, after which a payment works", async () => {
    await rowsOf('billing_app', codeBelow(PAGE, 'Close our tables to a data API'));
    await payAs('billing_app');
    for (const table of TABLES)
      await expect(rowsOf('anon', `TABLE ${table}`)).rejects.toThrow('permission denied');
    expect(await doctor(host.url)).toEqual(SILENT);
  });

  it("show no row under the reference's policy, which lets a payment switch its role", async () => {
    const policy = codeBelow('docs/reference/hosting-limits.md', 'Transactions that switch their role');
    for (const table of TABLES) await rowsOf('billing_app', policy.replaceAll('lock_fence', table));
    await payAs('authenticated');
    for (const table of TABLES) expect(await rowsOf('authenticated', `TABLE ${table}`)).toEqual([]);
    expect(await doctor(host.url)).toEqual(SILENT);
  });

  describe('that are absent, as for a new table on Supabase', () => {
    beforeEach(() => host.admin.query(`REVOKE ALL ON ${TABLES.join()} FROM anon, authenticated`));

    it('need no REVOKE', async () => {
      await payAs('billing_app');
      expect(await doctor(host.url)).toEqual(SILENT);
    });

    it("are replaced by the reference's GRANT, so that a payment can switch its role", async () => {
      const sql = codeBelow('docs/reference/hosting-limits.md', 'Transactions that switch their role');
      for (const table of TABLES) await rowsOf('billing_app', sql.replaceAll('lock_fence', table));
      await payAs('authenticated');
      for (const table of TABLES) expect(await rowsOf('authenticated', `TABLE ${table}`)).toEqual([]);
    });
  });
});
