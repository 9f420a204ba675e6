import { readFileSync } from 'node:fs';

import { HealthIndicatorService } from '@nestjs/terminus';
import { DataSource } from 'typeorm';

import {
  IdempotencyService,
  LockService,
  memoryStore,
  type LockEvent,
  type LockStore,
} from 'nestjs-distributed-lock';
import { LockHealthIndicator } from 'nestjs-distributed-lock/health';
import {
  connectionOptions,
  createLockTables,
  fencedTransaction,
  guardDataSource,
  typeormIdempotencyStore,
  typeormStore,
  type GuardOptions,
} from 'nestjs-distributed-lock/typeorm';

import { eventually } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { runCommand } from '../../support/processes/command-line.js';
import { deferred } from '../../support/deferred.js';
import { describeWithServers } from '../../support/servers/index.js';
import { startPgBouncer } from '../../support/servers/pgbouncer-server.js';
import {
  runSql,
  SQL_PASSWORD,
  SQL_USER,
  startSecuredSql,
  type SecuredSql,
} from '../../support/servers/secured-sql.js';
import { databaseAt } from '../../support/store-places.js';

/** If a statement is sent before the driver has seen the end of its session, the error is TypeORM's. */
const SESSION_ENDED = { name: expect.stringMatching(/^(?:SessionEnded|QueryFailed)Error$/) };

const entities = [Invoice, InvoiceLine, Label];

for (const kind of ['postgres', 'mariadb', 'mysql'] as const)
  describeWithServers(
    kind === 'postgres' ? [kind, 'pgbouncer'] : [kind],
    `A guarded ${kind} database`,
    () => {
      const isPostgres = kind === 'postgres';
      const cleanups: (() => unknown)[] = [];
      let sql: SecuredSql;
      let lastId = 0;

      const admin = (...statements: string[]) => runSql(sql.adminUrl, ...statements);
      const setPassword = (password: string) =>
        admin(`ALTER USER ${SQL_USER} ${isPostgres ? 'PASSWORD' : 'IDENTIFIED BY'} '${password}'`);
      const source = (options = {}) =>
        new DataSource({ ...connectionOptions(sql.url), entities, ...options });

      async function endSessions() {
        if (isPostgres)
          return admin(
            `SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = '${SQL_USER}'`,
          );
        const sessions = await admin(
          `SELECT id AS id FROM information_schema.processlist WHERE user = '${SQL_USER}'`,
        );
        return admin(...sessions.map(({ id }) => `KILL ${Number(id)}`));
      }

      beforeAll(async () => {
        jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
        sql = await startSecuredSql(kind);
        const setup = await databaseAt(sql.adminUrl, { entities, synchronize: true }).initialize();
        await createLockTables(setup);
        await setup.destroy();
        const scopes = isPostgres ? ['DATABASE billing', 'ALL TABLES IN SCHEMA public'] : ['billing.*'];
        await admin(...scopes.map((scope) => `GRANT ALL ON ${scope} TO ${SQL_USER}`));
      });
      afterEach(async () => {
        for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
      });
      afterAll(() => sql.server.stop());

      async function application(
        options: GuardOptions = {},
        dataSource = source(),
        store: LockStore = memoryStore(),
      ) {
        const locks = new LockService({ stores: { default: store }, defaults: { ttlMs: 120_000 } });
        const events: LockEvent[] = [];
        locks.events.subscribe((event) => void events.push(event));
        await dataSource.initialize();
        cleanups.push(
          () => dataSource.destroy(),
          () => locks.close(0),
        );
        guardDataSource(dataSource, locks, options);
        const indicator = new LockHealthIndicator(locks, new HealthIndicatorService());
        const locked = <T>(work: (id: string) => Promise<T>, id = `${++lastId}`) =>
          locks.withLock(`invoice:${id}`, () => work(id));
        return {
          dataSource,
          locked,
          events: (type: string) => events.filter((event) => event.type === type),
          health: async () => (await indicator.check('locks', { timeoutMs: 30_000 })).locks.status,
          write: () => locked((id) => dataSource.manager.insert(Invoice, { id })),
        };
      }

      const readOnly = (flag: string) =>
        isPostgres
          ? `ALTER USER ${SQL_USER} SET default_transaction_read_only = ${flag}`
          : `SET GLOBAL read_only = ${flag}`;

      it.each([
        ['is read-only', readOnly('on'), readOnly('off')],
        ['has no table', 'ALTER TABLE lock_fence RENAME TO moved', 'ALTER TABLE moved RENAME TO lock_fence'],
      ])('fails health and doctor while it %s, as it fails locks', async (problem, fault, repair) => {
        const [app, observer] = [await application(), await application({ mode: 'observe' })];
        await app.write();
        await admin(fault);
        try {
          await endSessions();
          await expect(app.write()).rejects.toMatchObject({ outcome: 'not-started' });
          expect([await app.health(), await observer.health()]).toEqual(['down', 'up']);
          expect(await runCommand(['doctor', '--fence', sql.url], sql.adminUrl)).toMatchObject({
            code: 1,
            said: expect.stringContaining(problem),
          });
        } finally {
          await admin(repair);
        }
        expect(await app.health()).toBe('up');
        await app.write();
      });

      it('recovers from an outdated login, and so do the stores in it', async () => {
        let password = SQL_PASSWORD;
        const rotating = {
          url: undefined,
          host: 'localhost',
          port: sql.server.port,
          database: 'billing',
          username: SQL_USER,
          password: () => password,
          ssl: { ca: readFileSync(sql.caFile) },
        };
        const dataSource = source(isPostgres ? rotating : {});
        const app = await application({}, dataSource, typeormStore({ dataSource }));
        const calls = new IdempotencyService({ store: typeormIdempotencyStore({ dataSource }) });
        cleanups.push(
          () => calls.close({ graceMs: 0 }),
          () => setPassword(SQL_PASSWORD),
        );
        const pay = (key: string) => calls.runOnce(key, { waitMs: 0 }, () => app.write().then(() => key));
        await pay('before');
        await setPassword('rotated');
        await endSessions();
        await expect(pay('during')).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
        expect(await app.health()).toBe('down');
        // mysql2 takes no password function, so there the server has to accept the login again.
        if (isPostgres) password = 'rotated';
        else await setPassword(SQL_PASSWORD);
        expect([await app.health(), await pay('after')]).toEqual(['up', 'after']);
      });

      it.each(['waits', 'is frozen'])(
        'reports a session that the idle limit ends while its owner %s',
        async (how) => {
          const pooler = isPostgres ? await startPgBouncer(sql.server) : undefined;
          cleanups.push(() => pooler?.stop());
          const pooled = pooler && databaseAt(new URL('/billing', pooler.url).href, { entities });
          const { dataSource, locked, events } = await application({ idleLimitMs: 1_000 }, pooled);
          const reported = () =>
            eventually(() =>
              expect(events('session-terminated')).toMatchObject([
                { key: `invoice:${lastId}`, idleLimitMs: 1_000 },
              ]),
            );
          const outcome = locked((id) =>
            dataSource.transaction(async (manager) => {
              await manager.insert(Invoice, { id });
              if (how === 'waits') await reported();
              else Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3_000);
            }),
          );
          await expect(outcome).rejects.toMatchObject(SESSION_ENDED);
          await reported();
          expect(await dataSource.manager.countBy(Invoice, { id: `${lastId}` })).toBe(0);
        },
      );

      it('does not count a session that an administrator ends', async () => {
        const { dataSource, locked, events } = await application();
        const outcome = locked((id) =>
          fencedTransaction((manager) => manager.insert(Invoice, { id }).then(endSessions), { dataSource }),
        );
        await expect(outcome).rejects.toMatchObject(SESSION_ENDED);
        expect(events('session-terminated')).toEqual([]);
      });

      if (kind === 'mariadb')
        it('only reports a statement after a deadlock in observing mode', async () => {
          const { dataSource, events } = await application({ mode: 'observe' });
          await dataSource.manager.insert(Label, [{ name: '0' }, { name: '1' }]);
          const gates = [deferred(), deferred()];
          const transactions = gates.map((gate, own) =>
            dataSource.transaction(async (manager) => {
              await manager.delete(Label, `${own}`);
              gate.resolve();
              await Promise.all(gates.map(({ promise }) => promise));
              await manager
                .delete(Label, `${1 - own}`)
                .catch(() => manager.insert(Label, { name: 'deadlock' }));
            }),
          );
          await Promise.all(transactions);
          expect(await dataSource.manager.find(Label)).toEqual([{ name: 'deadlock' }]);
          expect(events('guard-violation')[0]).toMatchObject({ fix: expect.stringContaining('deadlock') });
        });

      it('has its settings reported in observing mode, which still records owners', async () => {
        const master = { url: sql.adminUrl };
        if (!isPostgres) {
          await admin("SET GLOBAL sql_mode = ''");
          cleanups.push(() => admin('SET GLOBAL sql_mode = DEFAULT'));
        }
        const { type } = connectionOptions(sql.url);
        const replicated = new DataSource({ type, entities, replication: { master, slaves: [master] } });
        const { write, events } = await application({ mode: 'observe' }, replicated);
        await write();
        expect(events('guard-violation')).toMatchObject(
          (isPostgres ? ['replicas'] : ['replicas', 'sql_mode']).map((word) => ({
            kind: 'setup',
            fix: expect.stringContaining(word),
          })),
        );
        expect(events('fence-raised')).toHaveLength(1);
      });
    },
  );
