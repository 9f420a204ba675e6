// The benchmarked implementations that use this library, written as the documentation recommends. `application.mjs`
// serves them.
import { Injectable } from '@nestjs/common';
import { DataSource } from 'typeorm';

import { decorate } from '../setup/decorate.mjs';
import { load, OPTIONS } from '../setup/measured-build.mjs';
import { pgLayer, prismaLayer } from './data-layers.mjs';
import { renew, withSubscriptions } from './subscriptions.mjs';
import { chargeCard, markPaid, order, payWithPendingRow, readAndSave, reserve, saveBody } from './work.mjs';

/** @typedef {import('./application.mjs').Contender} Contender */
/** @typedef {import('./application.mjs').Urls} Urls */

const { CurrentAttempt, DistributedLockModule, Idempotent, Locked, lockKey, LockService } =
  load('nestjs-distributed-lock');
const { FencedDatabase, pgAdapter, prismaAdapter } = load('nestjs-distributed-lock/orm');
const { sqlDatabase } = load('nestjs-distributed-lock/sql');
const { DistributedLockTypeOrmModule, lockTokenColumn } = load('nestjs-distributed-lock/typeorm');

const HOUR = 3_600_000;
const [OTHER_MODULES, PROVIDERS_PER_MODULE] = [100, 10];

const invoiceKey = lockKey('invoice:<id>');

class CardDeclined extends Error {}

/** @type {Record<string, (urls: Urls) => Contender>} */
export const CONTENDERS = {
  update: ({ redis }) => locked(redis, markPaid),
  fenced_pg: (urls) => inFencedTransaction(urls, pgLayer, pgAdapter),
  fenced_prisma: (urls) => inFencedTransaction(urls, prismaLayer, prismaAdapter),
  save: ({ redis }) => locked(redis, readAndSave),
  save_body: ({ redis }) => locked(redis, saveBody),
  subscription: ({ redis }) => withSubscriptions(locked(redis, renew, 'subscription:<id>')),
  no_locks: ({ redis }) => withoutLocks(redis),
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

/** @param {string} store @param {object} [idempotency] @returns {unknown} */
function libraryModule(store, idempotency) {
  // Each benchmarked application has its own namespace, because all of them share one Redis server.
  return DistributedLockModule.forRoot({
    store,
    namespace: `shop-${process.pid}`,
    ...OPTIONS,
    idempotency,
  });
}

/** @param {string} store @param {import('./work.mjs').DatabaseWork} work @param {string} [key] @returns {Contender} */
function locked(store, work, key = 'invoice:<id>') {
  class Invoices {
    async handle(id, requestId, body) {
      return work(this.database, id, requestId, body);
    }
  }
  decorate(Invoices, 'handle', [Locked(key)], []);
  return fenced(Invoices, [libraryModule(store)]);
}

/**
 * @param {Urls} urls @param {import('./data-layers.mjs').DataLayerOn} layerOn @param {(client: object) => object} adapterOf
 * @returns {Contender}
 */
function inFencedTransaction(urls, layerOn, adapterOf) {
  const handlerOf = async (app) => {
    const [pool, locks] = [app.get(DataSource).driver.master, app.get(LockService)];
    const database = sqlDatabase(urls.database, { createTables: true });
    const layer = layerOn(pool);
    const db = new FencedDatabase({
      adapter: adapterOf(layer.client),
      database,
      keys: ['invoice:<id>'],
      // Contenders without the library write the same table. Builds with `strict` need no trigger, and lack this option.
      ...(!OPTIONS.strict && { unguardedKeys: ['invoice:<id>'] }),
      locks,
    });
    await db.open();
    return (id) => locks.withLock(invoiceKey({ id }), () => db.transaction((tx) => layer.markPaid(tx, id)));
  };
  return { imports: [libraryModule(urls.redis)], routes: { pay: { handlerOf } } };
}

/** The DataSource is guarded, but only its payments are fenced. @param {string} store @returns {Contender} */
function withoutLocks(store) {
  return {
    tokenColumn: (key) => (key === 'invoice:<invoiceId>' ? lockTokenColumn(key) : undefined),
    imports: [libraryModule(store), DistributedLockTypeOrmModule.forRoot()],
    routes: { pay: { handlerOf: (app) => readAndSave.bind(null, app.get(DataSource)) } },
  };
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

/** @param {Function} service has the method `handle` @param {unknown[]} imports @returns {Contender} */
function fenced(service, imports) {
  Injectable()(service);
  const handlerOf = (app) =>
    methodOf(Object.assign(app.get(service), { database: app.get(DataSource) }), 'handle');
  return {
    tokenColumn: lockTokenColumn,
    imports: [...imports, DistributedLockTypeOrmModule.forRoot()],
    providers: [service],
    routes: { pay: { handlerOf } },
  };
}

/** @returns {import('@nestjs/common').DynamicModule} */
function otherModule() {
  const providers = Array.from({ length: PROVIDERS_PER_MODULE }, () => class Service {});
  return { module: class Feature {}, providers };
}
