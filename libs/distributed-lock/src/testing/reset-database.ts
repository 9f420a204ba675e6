// Brings the library's state in line with a database that a test has emptied. `LockTesting.resetDatabase()` calls it.

import { LockConfigInvalidError, warnOnce } from '../core/index.js';
import { LockService } from '../locks/index.js';
import { commitMarkerDatabasesOf } from '../idempotency/index.js';
import { idempotencyOf } from '../nest/index.js';

/** A Nest application or testing module, or its `LockService`. */
export type ResetTarget = LockService | { get(token: typeof LockService): LockService };

export async function resetDatabase(target: ResetTarget, empty: (() => unknown) | undefined): Promise<void> {
  const locks = locksOf(target);
  if (process.env['NODE_ENV'] === 'production')
    throw invalid(
      'deletes all idempotency records and fencing tokens, and NODE_ENV is "production". Nothing was deleted',
    );
  if (empty !== undefined && typeof empty !== 'function')
    throw invalid('needs a function as its second argument: () => dataSource.synchronize(true)');
  await locks.fences.resetForTest(empty);
  await commitMarkerDatabasesOf(locks.runtime).resetForTest();
  for (const store of locks.runtime.stores) await store.resetForTest?.();
  const idempotency = idempotencyOf(locks)?.service;
  if (idempotency && !(await idempotency.resetForTest()))
    warnOnce('RECORDS_NOT_RESET', { store: idempotency.storeKind });
}

function locksOf(target: ResetTarget): LockService {
  const given = Object(target) as ResetTarget;
  if ('withLock' in given) return given.self;
  if ('get' in given) return given.get(LockService).self;
  throw invalid('needs the application or its LockService as its first argument');
}

function invalid(why: string): LockConfigInvalidError {
  return new LockConfigInvalidError(`LockTesting.resetDatabase() ${why}.`);
}
