// Opens or joins a transaction and pins the fence in it. `fencedTransaction()` and transactional idempotent calls use
// it.

import type { EntityManager, QueryRunner } from 'typeorm';

import { type Lease } from '../../core/index.js';
import { maxIdleMs, requireLevel, runPinned } from '../../sql/fence/index.js';
import type { DataSourceGuard } from './guard-data-source.js';
import type { Isolation } from './transactions/transactions.js';

export interface PinnedTransactionOptions {
  /** The locks whose fence is pinned. */
  readonly leases: readonly Lease[];
  readonly isolation: Isolation | undefined;
  /** The server may end the transaction after this long without a statement. The ttl of `leases` also sets such a limit. */
  readonly idleLimitMs?: number;
  /** If set, `work` runs in the open transaction of this manager. */
  readonly manager?: EntityManager | undefined;
}

/**
 * Runs `work` in a transaction that keeps the next owners of its locks out until it has ended. Its first statements pin the fence.
 *
 * @throws {FencedOutError} there is a newer owner; nothing was written
 * @throws {LockConfigInvalidError} the transaction of `manager` has another isolation level
 */
export async function pinnedTransaction<T>(
  guard: DataSourceGuard,
  { leases, isolation, idleLimitMs = Infinity, manager: joined }: PinnedTransactionOptions,
  work: (manager: EntityManager, runner: QueryRunner) => Promise<T>,
): Promise<T> {
  const outer = joined?.queryRunner && guard.transactions.of(joined.queryRunner);
  if (outer)
    requireLevel(
      'fencedTransaction()',
      isolation,
      outer.isolation ?? guard.dataSource.options.isolationLevel,
    );
  // Not `dataSource.manager`: typeorm-transactional replaces it with that of the async context, which may be in another
  // call's transaction.
  const beginner = joined ?? guard.dataSource;
  return runPinned<EntityManager, T>({
    isJoined: Boolean(outer),
    transaction: (body) =>
      isolation === undefined ? beginner.transaction(body) : beginner.transaction(isolation, body),
    async pin(manager): Promise<void> {
      const runner = manager.queryRunner as QueryRunner;
      await guard.idleLimits.pinned(runner, Math.min(idleLimitMs, ...leases.map(maxIdleMs)));
      for (const lease of leases) await guard.fence.pin(runner, lease);
    },
    work: (manager) => work(manager, manager.queryRunner as QueryRunner),
  });
}
