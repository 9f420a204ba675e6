import { createHook } from 'node:async_hooks';
import { getEventListeners } from 'node:events';
import { get } from 'node:http';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { BullModule, getQueueToken } from '@nestjs/bullmq';
import { Controller, Get, Inject, Module, Param } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import type { Queue } from 'bullmq';
import { Redis } from 'ioredis';
import type { Knex } from 'knex';
import { Client } from 'pg';
import { DataSource, EntityManager } from 'typeorm';

import { type Attempt, CurrentAttempt, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import { type FencedDatabase, installWriteTriggerSql } from 'nestjs-distributed-lock/orm';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { deferred } from '../../../support/deferred.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  startPostgres,
  startRedis,
  type TestServer,
} from '../../../support/servers/index.js';
import { type Invoices, loadRecipe, type Tenants } from './recipe.js';

/** How many tenants come and go. */
const TENANTS = Number(process.env['TENANTS'] ?? 10);

type Tx = EntityManager | Knex.Transaction;

async function book(tx: Tx, id: string): Promise<void> {
  const paid = { status: 'PAID' };
  await (tx instanceof EntityManager
    ? tx.update('invoice', { id }, paid)
    : tx('invoice').where({ id }).update(paid));
}

describeWithServers(['postgres', 'redis'], 'The recipe for a database per tenant', () => {
  const opened = new Opened();
  const environment = { ...process.env };
  let postgres: TestServer, redis: TestServer, server: string;
  let lastId = 0;

  async function query(database: string, sql: string): Promise<Record<string, unknown>[]> {
    const client = new Client(`${server}/${database}`);
    await client.connect();
    return (await client.query<Record<string, unknown>>(sql).finally(() => client.end())).rows;
  }
  async function signUp(tenant = `t${(lastId += 1)}`): Promise<string> {
    await query('postgres', `CREATE DATABASE tenant_${tenant} TEMPLATE migrated`);
    return tenant;
  }
  const statusAt = async (tenant: string): Promise<unknown> =>
    (await query(`tenant_${tenant}`, 'SELECT status FROM invoice'))[0]?.['status'];

  beforeAll(async () => {
    [postgres, redis] = await Promise.all([startPostgres(), startRedis()]);
    server = postgres.url.replace(/\/\w+$/, '');
    for (const name of ['migrated', 'records']) {
      await query('postgres', `CREATE DATABASE ${name}`);
      const source = await new DataSource({ type: 'postgres', url: `${server}/${name}` }).initialize();
      await createLockTables(source);
      if (name === 'records') await createLockTables(source, { only: 'journal' });
      await source.destroy();
    }
    await query(
      'migrated',
      `CREATE TABLE invoice (id text PRIMARY KEY, status text, "lockToken" bigint NOT NULL DEFAULT 0)`,
    );
    await query('migrated', `INSERT INTO invoice VALUES ('1', 'OPEN')`);
    // The tests also write without a lock.
    for (const sql of installWriteTriggerSql('postgres', 'invoice', { key: 'invoice:<id>', observe: true }))
      await query('migrated', sql);
  });
  beforeEach(() => {
    Object.assign(process.env, {
      LOCK_STORE: redis.url,
      LOCK_NAMESPACE: `shop${(lastId += 1)}`,
      DATABASE_SERVER: server,
      DATABASE_URL: `${server}/records`,
    });
  });
  afterAll(async () => {
    process.env = environment;
    await Promise.all([postgres.stop(), redis.stop()]);
  });

  describe.each([
    ['TypeORM', 'src'],
    ['Knex', 'src/knex'],
  ])('with %s', (orm, folder) => {
    async function startReplica({ hasWorker = false, prefix = '', charge = (): string => 'charged' } = {}) {
      const recipe = loadRecipe(folder);
      const transaction = <T>(work: (tx: Tx) => Promise<T>): Promise<T> =>
        (tenants.database() as FencedDatabase<Tx>).transaction(work);

      class KnexInvoices {
        @Locked('invoice:<id>')
        markPaid(id: string): Promise<boolean> {
          return transaction(
            async (tx) =>
              (await (tx as Knex)('invoice').where({ id, status: 'OPEN' }).update({ status: 'PAID' })) > 0,
          );
        }
      }

      class Payments {
        @Idempotent('payment:<id>', { recover: true })
        @Locked('invoice:<id>')
        async pay(id: string, @CurrentAttempt() attempt?: Attempt): Promise<void> {
          await attempt!.step('charge', { id }, charge, { onUnknown: 'rerun', keyTtlMs: Infinity });
          await attempt!.transaction('book', (tx: Tx) => book(tx, id), { database: tenants.database() });
        }
      }

      @Controller()
      class Routes {
        constructor(@Inject(recipe.Invoices) private readonly invoices: Invoices) {}

        @Get('invoices/:id')
        markPaid(@Param('id') id: string): Promise<boolean> {
          return this.invoices.markPaid(id);
        }

        @Get('health')
        health(): string {
          return 'up';
        }
      }

      const queue = BullModule.registerQueue({
        name: 'invoices',
        connection: { host: redis.host, port: redis.port },
      });
      @Module({
        imports: [recipe.TenantsModule, ...(hasWorker ? [queue] : [])],
        controllers: [Routes],
        providers: [
          { provide: recipe.Invoices, useClass: orm === 'Knex' ? KnexInvoices : recipe.Invoices },
          Payments,
          ...(hasWorker ? [recipe.InvoiceJobs] : []),
        ],
      })
      class AppModule {}

      const warn = jest.fn();
      const app = await NestFactory.create(AppModule, {
        abortOnError: false,
        logger: { log: () => undefined, error: () => undefined, warn },
      });
      const tenants: Tenants = app.get(recipe.Tenants);
      let closing: Promise<void> | undefined;
      const stop = (): Promise<void> => (closing ??= app.close());
      opened.atEnd(stop);
      await app.setGlobalPrefix(prefix).listen(0, '127.0.0.1');
      const url = await app.getUrl();
      /** Resolves with the body, or with the status of an error. */
      const request = (tenant: string, path = 'invoices/1'): Promise<unknown> =>
        new Promise((resolve, reject) => {
          get(`${url}/${path}`, { agent: false, headers: { host: `${tenant}.shop.test` } }, (response) =>
            resolve(
              response
                .toArray()
                .then((body) => (response.statusCode === 200 ? body.join('') : response.statusCode)),
            ),
          ).on('error', reject);
        });
      const lateFences = (): string[] => warningsIn(warn, 'FENCE_CREATED_LATE');
      return {
        app,
        tenants,
        locks: app.get(LockService),
        payments: app.get(Payments),
        transaction,
        request,
        lateFences,
        warn,
        stop,
      };
    }

    it.each(['write', 'COMMIT'])(
      "commits nothing of an owner that pauses before its %s, once a replica's first call has read",
      async (pause) => {
        const [a, b, tenant] = [await startReplica(), await startReplica(), await signUp()];
        const [paused, resumed] = [deferred(), deferred()];
        const pauseBefore = (point: string): unknown =>
          point === pause && (paused.resolve(), resumed.promise);
        const stale = a.tenants
          .run(tenant, () =>
            a.locks.withLock('invoice:1', { ttlMs: 120_000 }, async () => {
              await pauseBefore('write');
              await a.transaction((tx) => book(tx, '1').then(() => pauseBefore('COMMIT')));
            }),
          )
          .catch((error: unknown) => error);
        await paused.promise;
        const store = new Redis(redis.url);
        await store.del(await store.keys(`*${tenant}:invoice:1*`)).finally(() => store.disconnect());

        // The successor reads on a connection that no fence sees, so only the acquisition can have raised the fence.
        const reading = b.tenants.run(tenant, () =>
          b.locks.withLock('invoice:1', { ttlMs: 120_000 }, () => statusAt(tenant)),
        );
        // An open transaction may make the successor wait instead. It then commits before the read.
        const waiting = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
        let hasRead = false;
        void reading.finally(() => (hasRead = true));
        await eventually(async () =>
          expect(hasRead || (await query('postgres', waiting)).length > 0).toBe(true),
        );
        resumed.resolve();
        expect(await stale).toBeInstanceOf(Error);
        expect(await reading).toBe(await statusAt(tenant));
        expect(b.lateFences()).toEqual([]);
      },
    );

    it('makes one fence per replica for concurrent first requests', async () => {
      const [a, b, tenant] = [await startReplica(), await startReplica(), await signUp()];
      const responses = await Promise.all([a, a, b, b].map(({ request }) => request(tenant)));
      expect(responses.sort()).toEqual(['false', 'false', 'false', 'true']);
      const lock = { key: 'invoice:1', qualifiedKey: a.locks.qualify('invoice:1', tenant) };
      expect([a, b].map(({ locks }) => locks.fences.guardedBy(lock).length)).toEqual([1, 1]);
    });

    it('enters the tenant under a global prefix, without a warning about its route', async () => {
      const [{ request, warn }, tenant] = [await startReplica({ prefix: 'api' }), await signUp()];
      expect(await request(tenant, 'api/invoices/1')).toBe('true');
      expect(await request('nobody', 'api/health')).toBe('up');
      expect(warn.mock.calls.join()).not.toContain('Unsupported route path');
    });

    it('opens the database for a queue job', async () => {
      const [{ app, lateFences }, tenant] = [await startReplica({ hasWorker: true }), await signUp()];
      await app.get<Queue>(getQueueToken('invoices')).add('pay', { tenant, id: '1' });
      await eventually(async () => expect(await statusAt(tenant)).toBe('PAID'));
      expect(lateFences()).toEqual([]);
    });

    it('opens the database for a recovery on another replica', async () => {
      const charge = (): never => {
        throw new Error('The provider has timed out.');
      };
      const [a, tenant] = [await startReplica({ charge }), await signUp()];
      await expect(a.tenants.run(tenant, () => a.payments.pay('1'))).rejects.toMatchObject({
        code: 'IDEMPOTENCY_UNFINISHED',
      });
      await a.stop();
      const b = await startReplica();
      await eventually(async () => expect(await statusAt(tenant)).toBe('PAID'));
      expect(b.lateFences()).toEqual([]);
    });

    it('serves the others while a database is unavailable, and that tenant afterwards', async () => {
      const [a, b, tenant, other] = [
        await startReplica(),
        await startReplica(),
        await signUp(),
        await signUp(),
      ];
      expect(await a.request(tenant)).toBe('true');
      await query('postgres', `ALTER DATABASE tenant_${tenant} ALLOW_CONNECTIONS false`);
      await query(
        'postgres',
        `SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = 'tenant_${tenant}'`,
      );
      expect([await a.request(tenant), await b.request(tenant)]).toEqual([503, 503]);
      expect([await a.request(other), await b.request(other), await b.request(tenant, 'health')]).toEqual([
        'true',
        'false',
        'up',
      ]);
      await query('postgres', `ALTER DATABASE tenant_${tenant} ALLOW_CONNECTIONS true`);
      expect([await a.request(tenant), await b.request(tenant)]).toEqual(['false', 'false']);
    });

    it(
      `keeps nothing of ${TENANTS} tenants that have left`,
      async () => {
        const [{ tenants, payments, locks, request }, staying, leaving] = [
          await startReplica(),
          await signUp(),
          await signUp(),
        ];
        const work = async (tenant: string): Promise<WeakRef<object>> => {
          expect(await request(tenant)).toMatch(/true|false/);
          return tenants.run(tenant, () => payments.pay('1').then(() => new WeakRef(tenants.database())));
        };
        const listeners = (): number[] => [
          getEventListeners(locks.shutdownSignal, 'abort').length,
          ...process.eventNames().map((name) => process.listenerCount(name)),
        ];
        await work(staying);
        const before = listeners();
        const timers = new Set<number>();
        // The hook also sees the timers of earlier spec files in this process, whose callbacks belong to another realm.
        const isOfThisFile = ({ _onTimeout: callback }: { _onTimeout?: unknown }) =>
          callback instanceof Function || callback instanceof createHook.constructor;
        const hook = createHook({
          init: (id, type, _trigger, timer) =>
            void (type === 'Timeout' && isOfThisFile(timer) && timers.add(id)),
          destroy: (id) => void timers.delete(id),
        }).enable();
        opened.atEnd(() => Promise.resolve(hook.disable()));

        // Creating a database is slow. So these tenants use one, and their names end up in a parameter.
        process.env['DATABASE_SERVER'] = `${server}/tenant_${leaving}?application_name=`;
        const databases: WeakRef<object>[] = [];
        for (let i = 0; i < TENANTS; i += 1) {
          databases.push(await work(`leaving-${i}`));
          await tenants.close(`leaving-${i}`);
        }

        expect(listeners()).toEqual(before);
        setFlagsFromString('--expose-gc');
        await eventually(async () => {
          expect(
            await query('postgres', `SELECT FROM pg_stat_activity WHERE datname = 'tenant_${leaving}'`),
          ).toEqual([]);
          expect(timers.size).toBeLessThan(10); // the stores and the recovery restart a few of their own
          (runInNewContext('gc') as () => void)();
          expect(databases.flatMap((one, i) => (one.deref() ? i : []))).toEqual([]);
        }, 20_000);
      },
      60_000 + TENANTS * 1_000,
    );
  });
});
