import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';

import { jest } from '@jest/globals';
import * as fc from 'fast-check';
import { DataSource } from 'typeorm';

import { IdempotencyService, LockService, storesAt, type StoresAtOptions } from 'nestjs-distributed-lock';
import {
  connectionOptions,
  createLockTables,
  createLockTablesSql,
  guardDataSource,
  typeormStore,
} from 'nestjs-distributed-lock/typeorm';

import { eventually } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { runCommand } from '../../support/processes/command-line.js';
import { SEED } from '../../support/seed.js';
import { certificates, clientCertificateQuery } from '../../support/servers/certificates.js';
import { describeWithServers, startProxy } from '../../support/servers/index.js';
import {
  documentedGrants,
  requireClientCertificate,
  runSql,
  SQL_PASSWORD,
  SQL_USER,
  startSecuredSql,
  type SecuredSql,
} from '../../support/servers/secured-sql.js';
import { databaseAt } from '../../support/store-places.js';

const entities = [Invoice, InvoiceLine, Label];
const ENCODED_PASSWORD = encodeURIComponent(SQL_PASSWORD);
/** Longer than the idle timeout of the library's connections. */
const IDLE_MS = 11_000;
const TLS_PARAMETERS = [
  'ssl=true',
  'ssl=1',
  'ssl=require',
  'tls=true',
  'useSSL=true',
  'requireSSL=true',
  'sslmode=verify-full',
  'sslMode=REQUIRED',
  'ssl-mode=REQUIRED',
  'ssl_mode=VERIFY_CA',
  'sslaccept=strict',
  'sslmod=requir',
  'sslrootcert=system',
  'ssl={"rejectUnauthorized":true}',
  'ssl={broken',
];

/** Resolves with the error of the boot, or with `'booted'`. */
async function boot(url: string, options: StoresAtOptions = {}): Promise<unknown> {
  try {
    const { locks, records } = await storesAt(url, { migrationMs: 0, ...options });
    for (const store of [locks, records?.()]) {
      try {
        await store?.open?.();
      } finally {
        await store?.close();
      }
    }
    return 'booted';
  } catch (error) {
    const logged = inspect(error, { depth: null });
    expect([SQL_PASSWORD, ENCODED_PASSWORD].filter((secret) => logged.includes(secret))).toEqual([]);
    return String(error);
  }
}

for (const kind of ['postgres', 'mariadb', 'mysql'] as const)
  describeWithServers([kind], `${kind} with TLS, a password and the documented privileges`, () => {
    const isPostgres = kind === 'postgres';
    const schema = isPostgres ? 'payments' : 'billing';
    const inSchema = isPostgres ? '&schema=payments' : '';
    const cleanups: (() => unknown)[] = [];
    let sql: SecuredSql;
    let url: string;

    beforeAll(async () => {
      sql = await startSecuredSql(kind);
      url = sql.url + inSchema;
      if (isPostgres) await runSql(sql.adminUrl, 'CREATE SCHEMA payments');
      const admin = await databaseAt(sql.adminUrl, {
        entities,
        synchronize: true,
        ...(isPostgres && { schema }),
      }).initialize();
      await createLockTables(admin);
      await admin.destroy();
      await runSql(
        sql.adminUrl,
        ...documentedGrants(kind),
        `GRANT SELECT, INSERT, UPDATE ON ${schema}.invoice TO ${SQL_USER}`,
      );
    });
    afterEach(async () => {
      for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
      jest.restoreAllMocks();
    });
    afterAll(() => sql.server.stop());

    async function proxied(onRequest?: (chunk: Buffer) => void) {
      const proxy = await startProxy(sql.server.port, onRequest);
      cleanups.push(() => proxy.stop());
      return { proxy, via: (direct: string) => direct.replace(`:${sql.server.port}/`, `:${proxy.port}/`) };
    }

    it('locks, fences and replays, before and after an idle pause', async () => {
      const warn = jest.spyOn(process, 'emitWarning');
      const at = await storesAt(url);
      const session = await storesAt(url.replace(':', isPostgres ? '+advisory:' : '+getlock:'));
      const stores = { default: at.locks, session: session.locks };
      const locks = new LockService({ stores, defaults: { ttlMs: 120_000 } });
      const idempotency = new IdempotencyService({ store: at.records!() });
      const dataSource = await new DataSource({ ...connectionOptions(url), entities }).initialize();
      cleanups.push(
        () => dataSource.destroy(),
        () => locks.close(0),
        () => idempotency.close({ graceMs: 0 }),
      );
      guardDataSource(dataSource, locks);
      await Promise.all([locks.open(), idempotency.open()]);
      const invoices = dataSource.getRepository(Invoice);
      const payEverywhere = async (status: string) => {
        for (const [store, lockStore] of Object.entries(stores)) {
          const stale = await locks.acquire(`invoice:${store}`, { store });
          await stale.run(() => invoices.save({ id: store, status }));
          await locks.acceptToken({ key: stale.key, token: stale.token + 1 }, store);
          await expect(stale.run(() => invoices.update(store, { status: 'STALE' }))).rejects.toMatchObject({
            code: 'FENCED_OUT',
          });
          await stale.release();
          expect(await lockStore.board?.read(5_000)).toEqual(expect.any(Array));
        }
        return idempotency.runOnce('payment:1', {}, () => status);
      };

      expect(await payEverywhere('FIRST')).toBe('FIRST');
      await sleep(IDLE_MS);
      expect(await payEverywhere('SECOND')).toBe('FIRST');
      expect((await invoices.find()).map(({ status }) => status)).toEqual(['SECOND', 'SECOND']);
      expect(warn.mock.calls).toEqual([]);
      expect(await runCommand(['doctor', '--fence', url], url)).toMatchObject({ code: 0, complained: '' });
    });

    it('needs a privilege on the journal only for steps', async () => {
      const store = (await storesAt(url, { migrationMs: 0 })).records!();
      cleanups.push(() => store.close());
      const journal = store.journal!;
      const table = `${schema}.idempotency_record_journal`;
      const withoutSteps = async () => [await journal.get('space', 'a', 5_000), await store.purge(10, 5_000)];
      expect(await withoutSteps()).toEqual([null, 0]);
      const create = createLockTablesSql(isPostgres ? kind : 'mysql', {
        only: 'journal',
        ...(isPostgres && { schema }),
      });
      await runSql(sql.adminUrl, ...create);
      expect(await withoutSteps()).toEqual([null, 0]);

      await runSql(sql.adminUrl, `GRANT SELECT, INSERT ON ${table} TO ${SQL_USER}`);
      await expect(journal.open()).rejects.toThrow('Grant the privileges');
      expect(await runCommand(['doctor'], url)).toMatchObject({
        code: 0,
        said: expect.stringContaining('denies this user UPDATE, DELETE on idempotency_record_journal'),
      });
      await runSql(sql.adminUrl, `GRANT UPDATE, DELETE ON ${table} TO ${SQL_USER}`);
      await journal.open();
      await journal.put('space', { id: 'a', fence: 1, version: 0, isOpen: false, body: '', forMs: 0 }, 5_000);
      expect(await store.purge(10, 5_000)).toBe(1);
    });

    it('replaces a half-open TLS connection', async () => {
      const { proxy, via } = await proxied();
      const store = typeormStore({ dataSource: new DataSource(connectionOptions(via(url))), poolSize: 1 });
      cleanups.push(() => store.close());
      await store.open?.();
      proxy.dropReplies(1);
      await expect(store.look?.('free', 1_000)).rejects.toThrow(
        /Connection terminated|closed before the database responded/,
      );
      expect(await store.look?.('free', 30_000)).toBeNull();
    });

    it('never sends the login in plaintext when TLS is requested, and connects when it has the CA', async () => {
      let sent = '';
      const { via } = await proxied((chunk) => (sent += chunk.toString('latin1')));
      expect(await boot(`${via(sql.bareUrl)}?sslmode=disable`)).not.toBe('booted');
      expect(sent).toContain(SQL_USER); // the recording sees a plaintext login
      const forms = fc.record({
        ca: fc.constantFrom('none', 'url', 'option'),
        password: fc.constantFrom(ENCODED_PASSWORD, SQL_PASSWORD),
        wrapper: fc.constantFrom('', ' ', '"'),
      });
      for (const [i, parameter] of TLS_PARAMETERS.entries()) {
        const property = fc.asyncProperty(forms, async ({ ca, password, wrapper }) => {
          sent = '';
          const base = via(sql.bareUrl).replace(ENCODED_PASSWORD, () => password);
          const query = parameter + inSchema + (ca === 'url' ? `&ssl-ca=${sql.caFile}` : '');
          const outcome = await boot(
            `${wrapper}${base}?${query}${wrapper}`,
            ca === 'option' ? { tls: { ca: certificates().ca } } : {},
          );
          expect(sent).not.toContain(SQL_USER);
          expect(sent).not.toContain(SQL_PASSWORD);
          expect(outcome).toMatch(ca === 'none' ? /^booted|certificate|JSON/ : /^booted|JSON/);
        });
        await fc.assert(property, { seed: SEED + i, numRuns: 2 });
      }
    });

    it('names a wrong password, an untrusted certificate and a missing database', async () => {
      expect(await boot(url.replace(ENCODED_PASSWORD, `${ENCODED_PASSWORD}2`))).toContain(
        'rejected the login',
      );
      expect(await boot(`${sql.bareUrl}?ssl=true`)).toContain('failed the TLS certificate check');
      expect(await boot(`${sql.adminUrl}_typo`)).toContain('has no such database');
    });

    it.each([
      ['UPDATE', 'lock_lease', 'boot'],
      ['INSERT', 'idempotency_record', 'boot'],
      ['UPDATE', 'lock_fence', 'doctor'],
      ['DELETE', 'lock_process', 'doctor'],
    ])('names the missing privilege %s on %s in the %s check', async (privilege, table, check) => {
      await runSql(sql.adminUrl, `REVOKE ${privilege} ON ${schema}.${table} FROM ${SQL_USER}`);
      cleanups.push(() => runSql(sql.adminUrl, ...documentedGrants(kind)));
      const message = check === 'boot' ? await boot(url) : (await runCommand(['doctor'], url)).said;
      expect(message).toMatch(new RegExp(`denie[sd].*${table}.*Grant the privileges`));
    });

    it('connects through a Unix socket', async () => {
      const { folder, port } = sql.server;
      const path = join(folder, '.s.PGSQL.5432');
      const relay = createServer((client) => {
        const server = connect(port, '127.0.0.1');
        for (const socket of [client, server]) socket.on('error', () => undefined);
        client.pipe(server).pipe(client);
      }).listen(path);
      cleanups.push(() => relay.close());
      await once(relay, 'listening');
      expect(
        await boot(
          isPostgres
            ? `postgres://postgres@/billing?host=${folder}${inSchema}`
            : `mysql://root@/billing?socket=${path}`,
        ),
      ).toBe('booted');
    });

    it('presents a client certificate', async () => {
      await requireClientCertificate(sql, true);
      cleanups.push(() => requireClientCertificate(sql, false));
      await eventually(async () => expect(await boot(url)).toMatch(/certificate|rejected the login/));
      expect(await boot(url, { tls: certificates() })).toBe('booted');
      expect(await boot(`${url}&${clientCertificateQuery(sql.server.folder)}`)).toBe('booted');
    });

    if (isPostgres) return;

    it('uses the ssl option of replication.master', async () => {
      const master = { url: sql.bareUrl, ssl: { ca: certificates().ca } };
      const store = typeormStore({
        dataSource: new DataSource({ type: 'mysql', replication: { master, slaves: [] } }),
      });
      cleanups.push(() => store.close());
      await expect(store.open?.()).resolves.toBeUndefined();
    });

    it('boots with sql_safe_updates', async () => {
      await runSql(sql.adminUrl, 'SET GLOBAL sql_safe_updates = 1');
      cleanups.push(() => runSql(sql.adminUrl, 'SET GLOBAL sql_safe_updates = 0'));
      expect(await boot(url)).toBe('booted');
    });

    it('prefers TLS for a URL without parameters, so the login needs no public key', async () => {
      await runSql(sql.adminUrl, 'FLUSH PRIVILEGES');
      expect(await boot(sql.bareUrl)).toBe('booted');
    });

    it('rejects a DataSource that would ignore the TLS of its URL, and encrypts after the fix', async () => {
      const replication = { master: { url: sql.bareUrl }, slaves: [{ url }] };
      for (const dataSource of [databaseAt(url), new DataSource({ type: 'mysql', replication })])
        expect(() => typeormStore({ dataSource })).toThrow('new DataSource({ ...connectionOptions(url)');

      const dataSource = await new DataSource({ ...connectionOptions(url) }).initialize();
      const store = typeormStore({ dataSource });
      cleanups.push(
        () => dataSource.destroy(),
        () => store.close(),
      );
      await store.open?.();
      expect(await dataSource.query("SHOW SESSION STATUS LIKE 'Ssl_version'")).toMatchObject([
        { Value: expect.stringContaining('TLS') },
      ]);
    });

    it('accepts a DataSource whose URL only prefers TLS', async () => {
      const store = typeormStore({ dataSource: databaseAt(`${sql.bareUrl}?ssl-mode=PREFERRED`) });
      cleanups.push(() => store.close());
      await expect(store.open?.()).resolves.toBeUndefined();
    });
  });
