// The baselines of the benchmark: implementations that do not use this library. `application.mjs` serves them.
import { UseInterceptors } from '@nestjs/common';
import { Redis } from 'ioredis';
import pg from 'pg';
import { DataSource } from 'typeorm';

import { requirePeer } from '../setup/peers.mjs';
import { pgLayer, prismaLayer } from './data-layers.mjs';
import { tokenLock, tunedFence } from './hand-written-fence.mjs';
import { renew, withSubscriptions } from './subscriptions.mjs';
import { effects, markPaid, order, payWithPendingRow, readAndSave } from './work.mjs';

/** @typedef {import('./application.mjs').Contender} Contender */
/** @typedef {import('./hand-written-fence.mjs').Fence} Fence */
/** @typedef {import('./work.mjs').Handler} Handler */

/** @type {Record<string, (urls: import('./application.mjs').Urls) => Contender>} */
export const CONTENDERS = {
  plain_update: ({ redis }) => withDatabase((database) => underMutex(redis, markPaid.bind(null, database))),
  plain_subscription: ({ redis }) =>
    withSubscriptions(withDatabase((database) => underMutex(redis, renew.bind(null, database)))),
  plain_no_locks: () => withDatabase((database) => readAndSave.bind(null, database)),
  tuned_fence: (urls) =>
    withFence(urls.redis, async (database) => {
      const connection = new pg.Client(urls.database);
      await connection.connect();
      return tunedFence(database, connection);
    }),
  plain_pg: ({ redis }) => inOwnTransaction(redis, pgLayer),
  plain_prisma: ({ redis }) => inOwnTransaction(redis, prismaLayer),
  plain_pending_row: ({ redis }) =>
    withDatabase((database) => underMutex(redis, payWithPendingRow.bind(null, database))),

  plain_routes({ redis }) {
    const { NodeIdempotencyInterceptor, NodeIdempotencyModule } = requirePeer('@node-idempotency/nestjs');
    return {
      imports: [
        NodeIdempotencyModule.forRootAsync({ storage: { adapter: 'redis', options: { url: redis } } }),
      ],
      routes: {
        locked: { handlerOf: () => underMutex(redis, order) },
        idempotent: { decorators: [UseInterceptors(NodeIdempotencyInterceptor)], handlerOf: () => order },
      },
    };
  },
};

/** @param {(database: DataSource) => Handler | Promise<Handler>} handlerOf @returns {Contender} */
function withDatabase(handlerOf) {
  return { routes: { pay: { handlerOf: (app) => handlerOf(app.get(DataSource)) } } };
}

/**
 * Does the work of `markPaid()` behind a hand-written fence.
 * @param {string} url of Redis @param {(database: DataSource) => Fence | Promise<Fence>} fenceOn @returns {Contender}
 */
function withFence(url, fenceOn) {
  return withDatabase(async (database) => {
    const [withLock, fence] = [tokenLock(new Redis(url)), await fenceOn(database)];
    return (id) =>
      withLock(`invoice:${id}`, async (token) => {
        await fence.raise(id, token);
        effects.count += 1;
        await fence.update(id, token, { status: 'PAID' });
        return { id };
      });
  });
}

/** @param {string} url of Redis @param {import('./data-layers.mjs').DataLayerOn} layerOn @returns {Contender} */
function inOwnTransaction(url, layerOn) {
  return withDatabase((database) => {
    const layer = layerOn(database.driver.master);
    return underMutex(url, (id) => layer.transaction((tx) => layer.markPaid(tx, id)));
  });
}

/** @param {string} url of Redis @param {Handler} work @returns {Handler} */
function underMutex(url, work) {
  const { Mutex } = requirePeer('redis-semaphore');
  const redis = new Redis(url);
  return async (id, ...request) => {
    const mutex = new Mutex(redis, `invoice:${id}`);
    await mutex.acquire();
    return work(id, ...request).finally(() => mutex.release());
  };
}
