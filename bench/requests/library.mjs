// The benchmarked implementations that use this library, written as the documentation recommends. `application.mjs`
// serves them.
import { Injectable } from '@nestjs/common';
import {
  CurrentAttempt,
  DistributedLockModule,
  Idempotent,
  Locked,
  lockKey,
  LockService,
} from 'nestjs-distributed-lock';
import {
  FencedDatabase,
  installWriteTriggerSql,
  pgAdapter,
  prismaAdapter,
} from 'nestjs-distributed-lock/orm';
import { sqlDatabase } from 'nestjs-distributed-lock/sql';
import { DistributedLockTypeOrmModule, lockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { decorate } from '../setup/decorate.mjs';
import { pgLayer, prismaLayer } from './data-layers.mjs';
import { chargeCard, markPaid, order, payWithPendingRow, reserve } from './work.mjs';

/** @typedef {import('./application.mjs').Contender} Contender */
/** @typedef {import('./application.mjs').Urls} Urls */

const HOUR = 3_600_000;
const [OTHER_MODULES, PROVIDERS_PER_MODULE] = [100, 10];

const invoiceKey = lockKey('invoice:<id>');

class CardDeclined extends Error {}

/** @type {Record<string, (urls: Urls) => Contender>} */
export const CONTENDERS = {
  update: ({ redis }) => locked(redis, markPaid),
  prepared_update: ({ redis }) => locked(redis, markPaid, { preparedStatements: true }),
  fenced_pg: (urls) => inFencedTransaction(urls, pgLayer, pgAdapter),
  fenced_prisma: (urls) => inFencedTransaction(urls, prismaLayer, prismaAdapter),
  with_trigger: (urls) =>
    inFencedTransaction(
      urls,
      pgLayer,
      pgAdapter,
      installWriteTriggerSql('postgres', 'invoice', { key: 'invoice:<id>' }),
    ),
  redis_permits: ({ redis }) => withPermit(redis),
  postgres_permits: ({ database }) => withPermit({ url: database, createTables: true }),
  pending_row: ({ redis }) => locked(redis, payWithPendingRow),
  ungathered_update: (urls) => withoutGathering(CONTENDERS.update(urls)),
  ungathered_pending_row: (urls) => withoutGathering(CONTENDERS.pending_row(urls)),
  steps: (urls) => withSteps(urls, Array.from({ length: OTHER_MODULES }, otherModule)),

  routes({ redis }) {
    class Orders {
      async place(id, requestId, body) {
        return order(id, requestId, body);
      }
    }
    decorate(Orders, 'place', [Locked('invoice:<id>')], []);
    Injectable()(Orders);
    return {
      imports: [libraryModule(redis, { caller: 'anybody' })],
      providers: [Orders],
      routes: {
        undecorated: { handlerOf: () => order },
        locked: { handlerOf: (app) => methodOf(app.get(Orders), 'place') },
        idempotent: { decorators: [Idempotent()], handlerOf: () => order },
      },
    };
  },
};

/** The guard delays a raise only while requests wait for the pool, so this hides them. @param {Contender} contender @returns {Contender} */
function withoutGathering(contender) {
  const handlerOf = (app) => {
    Object.defineProperty(app.get(DataSource).driver.master, 'waitingCount', { value: 0 });
    return contender.routes.pay.handlerOf(app);
  };
  return { ...contender, routes: { pay: { handlerOf } } };
}

/** @param {object} instance @param {string} name @returns {import('./work.mjs').Handler} */
function methodOf(instance, name) {
  return (...request) => instance[name](...request);
}

/** @param {string | object} store @param {object} [idempotency] @returns {unknown} */
function libraryModule(store, idempotency) {
  // Each benchmarked application has its own namespace, because all of them share one Redis server.
  return DistributedLockModule.forRoot({
    store,
    namespace: `shop-${process.pid}`,
    strict: '1.0',
    idempotency,
  });
}

/** @param {string} store @param {import('./work.mjs').DatabaseWork} work @param {object} [guardOptions] @returns {Contender} */
function locked(store, work, guardOptions) {
  class Invoices {
    async handle(id, requestId, body) {
      return work(this.database, id, requestId, body);
    }
  }
  decorate(Invoices, 'handle', [Locked('invoice:<id>')], []);
  return fenced(Invoices, [libraryModule(store)], guardOptions);
}

/**
 * @param {Urls} urls @param {import('./data-layers.mjs').DataLayerOn} layerOn @param {(client: object) => object} adapterOf
 * @param {string[]} [migration] @returns {Contender}
 */
function inFencedTransaction(urls, layerOn, adapterOf, migration = []) {
  const handlerOf = async (app) => {
    const [pool, locks] = [app.get(DataSource).driver.master, app.get(LockService)];
    const database = sqlDatabase(urls.database, { createTables: true });
    const layer = layerOn(pool);
    const db = new FencedDatabase({
      adapter: adapterOf(layer.client),
      database,
      keys: ['invoice:<id>'],
      locks,
    });
    await db.open();
    for (const statement of migration) await pool.query(statement);
    return (id) => locks.withLock(invoiceKey({ id }), () => db.transaction((tx) => layer.markPaid(tx, id)));
  };
  return { imports: [libraryModule(urls.redis)], routes: { pay: { handlerOf } } };
}

/** All requests share one key, which has a permit for each. @param {string | object} store @returns {Contender} */
function withPermit(store) {
  const handlerOf = (app) => {
    const [database, locks] = [app.get(DataSource), app.get(LockService)];
    return (id) => locks.withLock('exports', { permits: 100 }, () => markPaid(database, id));
  };
  return { imports: [libraryModule(store)], routes: { pay: { handlerOf } } };
}

/** Locks are on Redis, and records in the application's database. @param {Urls} urls @param {unknown[]} others @returns {Contender} */
function withSteps({ redis, database }, others) {
  class Billing {
    async handle(id, requestId, body, attempt) {
      const input = await attempt.transaction('reserve', async (manager) => ({
        id,
        amount: await reserve(manager, id),
        card: body.card,
      }));
      const charge = await attempt
        .step('charge', input, chargeCard, {
          onUnknown: 'rerun',
          keyTtlMs: 23 * HOUR,
          refusals: [CardDeclined],
          isStoredRefusal: (error) => error instanceof CardDeclined,
        })
        .catch(async (error) => {
          if (error instanceof CardDeclined)
            await attempt.transaction('release', (manager) =>
              manager.update('invoice', { id }, { status: 'OPEN' }),
            );
          throw error;
        });
      await attempt.transaction('book', (manager) =>
        manager.update('invoice', { id }, { status: 'PAID', chargeId: charge.id }),
      );
      return { chargeId: charge.id };
    }
  }
  const decorators = [Idempotent('payment:<id>:<requestId>', { recover: true }), Locked('invoice:<id>')];
  decorate(Billing, 'handle', decorators, [null, null, null, CurrentAttempt()]);
  return fenced(Billing, [libraryModule(redis, { store: database }), ...others]);
}

/** @param {Function} service has the method `handle` @param {unknown[]} imports @param {object} [guardOptions] @returns {Contender} */
function fenced(service, imports, guardOptions) {
  Injectable()(service);
  const handlerOf = (app) =>
    methodOf(Object.assign(app.get(service), { database: app.get(DataSource) }), 'handle');
  return {
    tokenColumn: lockTokenColumn,
    imports: [...imports, DistributedLockTypeOrmModule.forRoot(guardOptions)],
    providers: [service],
    routes: { pay: { handlerOf } },
  };
}

/** @returns {import('@nestjs/common').DynamicModule} */
function otherModule() {
  const providers = Array.from({ length: PROVIDERS_PER_MODULE }, () => class Service {});
  return { module: class Feature {}, providers };
}
