// Lets the factory of a lock store offer an idempotency store on the same server, as a URL does.

import type { StoresAt } from './store-types.js';

const RECORDS_OF_STORE = Symbol.for('nestjs-distributed-lock/store-records');

export function withRecords<Store extends object>(store: Store, records: StoresAt['records']): Store {
  // A proxy, as for tracing, may wrap the function only if its property is configurable.
  return Object.defineProperty(store, RECORDS_OF_STORE, { value: records, configurable: true });
}

export function recordsOf(store: object): StoresAt['records'] {
  return (store as { readonly [RECORDS_OF_STORE]?: StoresAt['records'] })[RECORDS_OF_STORE];
}
