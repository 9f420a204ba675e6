// What the tests of steps need of the library's internals: to put a database of their own under `attempt.transaction()`,
// to compare a journal with its reference model, and to find a key with a certain id.

export { KeySpace } from '../src/core/index.js';
export { entryAfter, markerDatabasesOf } from '../src/idempotency/index.js';
export { identify } from '../src/idempotency/records/record-identity.js';
export { idempotencyOf } from '../src/nest/index.js';
export { mockDatabase, mockRecordTransactions } from '../src/testing/mock-database.js';
