// What the tests of steps need of the library's internals: to put a database of their own under `attempt.transaction()`,
// to compare a journal with its reference model, to find a key with a certain id, and to reach the record of a call
// that has no steps, and the search for such calls.

import { type CommitMarkerDatabase, commitMarkerDatabasesOf } from '../src/idempotency/index.js';
import { LockService } from '../src/locks/index.js';
import { memoryStore } from '../src/stores/memory/index.js';

export { contextChain, KeySpace } from '../src/core/index.js';
export { entryAfter, commitMarkerDatabasesOf } from '../src/idempotency/index.js';
export { AttemptBody } from '../src/idempotency/claims/attempt-body.js';
export { identify } from '../src/idempotency/records/record-identity.js';
export { idempotencyOf } from '../src/nest/index.js';
export { mockDatabase, mockRecordTransactions } from '../src/testing/mock-database.js';
export { StoppedCalls } from '../src/idempotency/operator/stopped-calls.js';

/** The fences of a new application that has this database, for the option `fences`. */
export function fencesWith(database: CommitMarkerDatabase) {
  const { fences, runtime } = new LockService({ stores: { default: memoryStore() } });
  commitMarkerDatabasesOf(runtime).add(database);
  return fences;
}
