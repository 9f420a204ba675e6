// What the boot and `doctor` say about old reads if all statements reach one server.

import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { createPool } from 'mysql2/promise';
import type { DataSource } from 'typeorm';

import { memoryStore } from 'nestjs-distributed-lock';
import { FencedDatabase, mysql2Adapter } from 'nestjs-distributed-lock/orm';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { locate } from '../../../support/servers/binaries.mjs';
import {
  describeOnMySqlKin,
  describeWithServers,
  startPgBouncer,
  startPostgres,
  startProxy,
  type TestServer,
} from '../../../support/servers/index.js';
import { startMySqlWith } from '../../../support/servers/mysql-server.js';
import {
  adapterWarnings,
  audit,
  boot,
  bootWarnings,
  doctor,
  migrate,
  openLoan,
  tenantWarnings,
  totalsOf,
  withWarnings,
} from './loans.js';

const POOL_OF_ONE = { dataSource: { poolSize: 1 } };
const SILENT = { typeOrm: [], adapter: [], doctor: [] };

async function messagesAt(opened: Opened, url: string) {
  return {
    typeOrm: await bootWarnings(opened, url, POOL_OF_ONE),
    adapter: await adapterWarnings(opened, url),
    doctor: (await doctor(url)).notes,
  };
}

function fromAll(advice: string) {
  const texts = [expect.stringContaining(advice)];
  return { typeOrm: texts, adapter: texts, doctor: texts };
}

/** The lines that a server logs during `work`. */
async function loggedBy({ folder }: TestServer, work: () => Promise<unknown>): Promise<string[]> {
  const read = () => readFileSync(join(folder, 'server.log'), 'utf8');
  const before = read().length;
  await work();
  return read().slice(before).split('\n');
}

async function loginsDuring(server: TestServer, work: () => Promise<unknown>): Promise<number> {
  const lines = await loggedBy(server, work);
  return lines.filter((line) => /connection authorized|login attempt/.test(line)).length;
}

describeWithServers(['postgres', 'pgbouncer'], 'A primary of PostgreSQL whose standby gets no reads', () => {
  const opened = new Opened();
  let primary: TestServer;
  let standby: TestServer;
  let admin: DataSource;

  beforeAll(async () => {
    primary = await startPostgres({ more: ['-c', 'log_connections=on'] });
    admin = await migrate(primary.url);
    await admin.query(
      'CREATE ROLE app LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app',
    );
    standby = await startPostgres({ standbyOf: primary.port });
    const isFollowed = async () => (await admin.query<unknown[]>('TABLE pg_stat_replication')).length > 0;
    await until('the standby follows', isFollowed);
  });
  afterAll(async () => {
    await admin.destroy();
    await Promise.all([standby.stop(), primary.stop()]);
  });

  const restrictedAt = ({ port }: { port: number }) => `postgres://app@127.0.0.1:${port}/postgres`;

  const isProblem = (line: string) => !/LOG: {2}(?:connection|checkpoint)|^$/.test(line);

  async function expectSilence(url: string): Promise<void> {
    const lines = await loggedBy(primary, async () => expect(await messagesAt(opened, url)).toEqual(SILENT));
    expect(lines.filter(isProblem)).toEqual([]);
  }

  /** The search for a second server would add ten. */
  const loginsOfBoot = (server: TestServer, url: string) =>
    loginsDuring(server, () => bootWarnings(opened, url, POOL_OF_ONE));

  it('gets no warning, logs no error, and is not searched for a second server', async () => {
    await expectSilence(restrictedAt(primary));
    expect(await loginsOfBoot(primary, primary.url)).toBeLessThan(10);
  });

  it('does the same behind PgBouncer', async () => {
    const pooler = opened.server(await startPgBouncer(primary, 1));
    await expectSilence(pooler.url);
    // Once in 500 times, the random process id of PgBouncer looks like a real one.
    const logins = [await loginsOfBoot(pooler, pooler.url), await loginsOfBoot(pooler, pooler.url)];
    expect(Math.min(...logins)).toBeLessThan(10);
  });

  it('gets no warning behind a TCP proxy', async () => {
    await expectSilence(restrictedAt(opened.server(await startProxy(primary.port))));
  });

  it('is searched behind that proxy only for the first tenant', async () => {
    const url = restrictedAt(opened.server(await startProxy(primary.port)));
    expect(await tenantWarnings(opened, url, 'acme')).toEqual([]);
    expect(await loginsDuring(primary, () => tenantWarnings(opened, url, 'globex'))).toBeLessThan(10);
  });

  it('is not searched behind that proxy if it has no standby', async () => {
    const alone = opened.server(await startPostgres({ more: ['-c', 'log_connections=on'] }));
    await (await migrate(alone.url)).destroy();
    const { port } = opened.server(await startProxy(alone.port));
    expect(await loginsOfBoot(alone, `postgres://postgres@127.0.0.1:${port}/postgres`)).toBeLessThan(10);
  });

  it.each(['pg_postmaster_start_time()', 'pg_stat_get_wal_senders()'])(
    'logs no error if the role may not call %s',
    async (name) => {
      await admin.query(`REVOKE EXECUTE ON FUNCTION ${name} FROM PUBLIC`);
      opened.atEnd(() => admin.query(`GRANT EXECUTE ON FUNCTION ${name} TO PUBLIC`));
      const url = restrictedAt(opened.server(await startProxy(primary.port)));
      const lines = await loggedBy(primary, async () => {
        expect(await bootWarnings(opened, url)).toEqual([]);
        expect(await doctor(url)).toEqual({ code: 0, notes: [] });
      });
      expect(lines.filter(isProblem)).toEqual([]);
    },
  );
});

describeOnMySqlKin('A single server of', ({ start }) => {
  const opened = new Opened();
  let server: TestServer;
  let admin: DataSource;

  beforeAll(async () => {
    server = await start();
    admin = await migrate(server.url);
  });
  afterAll(() => admin.destroy().then(() => server.stop()));

  it('gets no warning, and logs no error, with a restricted user', async () => {
    await admin.query('CREATE USER app');
    await admin.query('GRANT SELECT, INSERT, UPDATE, DELETE ON app.* TO app');
    const url = server.url.replace('root@', 'app@');
    const lines = await loggedBy(server, async () => expect(await messagesAt(opened, url)).toEqual(SILENT));
    expect(lines.filter((line) => /error|denied/i.test(line))).toEqual([]);
  });

  it.each([
    ['autocommit = 0', 'autocommit = 1'],
    ["completion_type = 'CHAIN'", 'completion_type = NO_CHAIN'],
  ])('fails the boot of a guard with %s, and commits after its advice', async (setting, advice) => {
    await admin.query(`SET GLOBAL ${setting}`);
    opened.atEnd(() => admin.query(`SET GLOBAL ${advice}`));
    const texts = [expect.stringContaining(`Set ${advice}.`)];
    await expect(bootWarnings(opened, server.url)).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: texts[0],
    });
    await expect(boot(opened, server.url, { guard: { replicaReads: 'allow' } })).rejects.toThrow(advice);
    expect(await audit(server.url)).toMatchObject({ isFine: false, text: texts[0] });
    expect(await bootWarnings(opened, server.url, { guard: { mode: 'observe' } })).toEqual(texts);
    expect(await adapterWarnings(opened, server.url)).toEqual(texts);
    expect((await doctor(server.url)).notes).toEqual(texts);

    await admin.query(`SET GLOBAL ${advice}`);
    expect(await messagesAt(opened, server.url)).toEqual(SILENT);
    await openLoan(admin, advice);
    await (await boot(opened, server.url)).book(advice, 'first', 1);
    expect(await totalsOf(admin, advice)).toEqual({ paid: 1, booked: 1 });
  });

  it('boots at an address that has passed once, as after a failover, but grants no lock until the fix', async () => {
    const environment = jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'development' });
    opened.atEnd(async () => environment.restore());
    opened.atEnd(() => admin.query("DELETE FROM lock_fence WHERE store_id = 'namespace'"));
    expect(await bootWarnings(opened, server.url)).toEqual([]);
    await admin.query('SET GLOBAL autocommit = 0');
    opened.atEnd(() => admin.query('SET GLOBAL autocommit = 1'));
    const app = await boot(opened, server.url, POOL_OF_ONE);
    expect(app.warnings).toEqual([expect.stringContaining('autocommit = OFF')]);
    await openLoan(admin, 'failover');
    await expect(app.book('failover', 'first', 1)).rejects.toThrow('autocommit = OFF');
    await app.dataSource.query('SET SESSION autocommit = 1');
    await app.book('failover', 'first', 1);
    expect(await totalsOf(admin, 'failover')).toEqual({ paid: 1, booked: 1 });

    const { port } = opened.server(await startProxy(server.port));
    const elsewhere = server.url.replace(`:${server.port}`, `:${port}`);
    await expect(bootWarnings(opened, elsewhere)).rejects.toThrow('autocommit = OFF');
  });

  it('gets one warning if the database opens only at the second try', async () => {
    await admin.query('SET GLOBAL autocommit = 0');
    opened.atEnd(() => admin.query('SET GLOBAL autocommit = 1'));
    const pool = createPool(server.url.replace('root@', 'late@'));
    const database = new FencedDatabase({
      adapter: mysql2Adapter(pool),
      database: server.url,
      keys: ['loan:<id>'],
      unguardedKeys: ['loan:<id>'],
      locks: opened.service(memoryStore()),
    });
    opened.atEnd(() => database.close().then(() => pool.end()));

    const [, warnings] = await withWarnings(async () => {
      await expect(database.open()).rejects.toThrow('The adapter of FencedDatabase could not run');
      await admin.query('CREATE USER late');
      await admin.query('GRANT ALL ON app.* TO late');
      await database.open();
    });

    expect(warnings).toHaveLength(1);
  });

  it("fails the boot if only the application's sessions have autocommit off", async () => {
    await admin.query('CREATE USER sessions');
    await admin.query('GRANT ALL ON app.* TO sessions');
    await admin.query("SET GLOBAL init_connect = 'SET autocommit = 0'");
    opened.atEnd(() => admin.query("SET GLOBAL init_connect = ''"));
    await expect(bootWarnings(opened, server.url.replace('root@', 'sessions@'))).rejects.toThrow(
      'A fenced database has autocommit = OFF.',
    );
  });
});

describeWithServers(['mysql'], 'A server of MySQL with the plugin of Group Replication', () => {
  const opened = new Opened();

  it('gets a warning if it allows several primaries, until its advice is applied', async () => {
    const plugins = join(dirname(locate('mysql')?.folder ?? ''), 'lib/mysql/plugin');
    const server = opened.server(
      await startMySqlWith([
        `--plugin-dir=${plugins}`,
        '--plugin-load-add=group_replication.so',
        '--group-replication-start-on-boot=OFF',
        '--group-replication-single-primary-mode=OFF',
      ]),
    );
    const admin = await migrate(server.url);
    opened.atEnd(() => admin.destroy());
    const advice = 'group_replication_single_primary_mode = ON';
    expect(await messagesAt(opened, server.url)).toEqual(fromAll(`Set ${advice}.`));
    await admin.query(`SET GLOBAL ${advice}`);
    expect(await messagesAt(opened, server.url)).toEqual(SILENT);
  });
});
