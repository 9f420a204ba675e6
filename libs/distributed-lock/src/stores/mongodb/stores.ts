// The public factories of the MongoDB stores.

import { withUrl } from '../../addresses/index.js';
import { type LockStore, readOptions, storeFromFactory } from '../../core/index.js';
import type { IdempotencyStore } from '../../idempotency/index.js';
import type { MongoConnection } from './driver.js';
import { MongoLockStore } from './lock-store.js';
import { MongoRecordStore } from './record-store.js';
import { MongoServer } from './server.js';

/** Options of {@link mongodbStore} and {@link mongodbIdempotencyStore}. */
export interface MongodbStoreOptions {
  /**
   * A URL, a Mongoose connection, a `MongoClient` or a `Db`. If you pass one of these objects, the store uses its pool,
   * and you close it yourself.
   */
  readonly database: string | MongoConnection | undefined;
}

/**
 * Stores locks in MongoDB. It writes with a majority and reads from the primary, whatever the connection's settings are.
 *
 * @example
 * DistributedLockModule.forRoot({ store: mongodbStore({ database: 'mongodb://localhost/billing' }) });
 *
 * @throws {LockConfigInvalidError} `database` is neither a URL of MongoDB nor a connection
 */
export function mongodbStore(options: MongodbStoreOptions): LockStore {
  return storeOf('mongodbStore()', options, MongoLockStore);
}

/**
 * Stores idempotency records and steps in MongoDB. It cannot run transactional calls.
 *
 * @example
 * const store = mongodbIdempotencyStore({ database: 'mongodb://localhost/billing' });
 * DistributedLockModule.forRoot({ store: process.env.LOCK_STORE, idempotency: { store } });
 *
 * @throws {LockConfigInvalidError} `database` is neither a URL of MongoDB nor a connection
 */
export function mongodbIdempotencyStore(options: MongodbStoreOptions): IdempotencyStore {
  return storeOf('mongodbIdempotencyStore()', options, MongoRecordStore);
}

function storeOf<T extends object>(
  name: string,
  options: MongodbStoreOptions,
  Store: new (server: MongoServer) => T,
): T {
  const { database } = readOptions(name, options, { database: 'url' });
  const url = typeof database === 'string' ? database : undefined;
  return storeFromFactory(() => withUrl(new Store(new MongoServer(database)), url));
}
