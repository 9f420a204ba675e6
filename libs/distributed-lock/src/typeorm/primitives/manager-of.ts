// `managerOf()`, which applications call in the work of a transactional `runOnce()`.

import type { EntityManager } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';
import type { Attempt } from '../../idempotency/index.js';

/**
 * The entity manager of a `transactional` call. What you write through it is committed together with the
 * result, exactly once.
 *
 * Methods with `@Idempotent({ transactional: true })` get it as a parameter:
 * `@CurrentManager() manager?: EntityManager`.
 *
 * @example
 * await idempotency.runOnce('booking:42', { transactional: true }, (attempt) => managerOf(attempt).save(invoice));
 *
 * @throws {LockConfigInvalidError} the call is not transactional
 */
export function managerOf({ key, manager }: Attempt): EntityManager {
  if (manager) return manager as EntityManager;
  throw new LockConfigInvalidError(
    `managerOf(): "${key}" is not transactional, so it has no manager. Nothing was written. Write { transactional: true }.`,
    { key, outcome: 'unknown' },
  );
}
