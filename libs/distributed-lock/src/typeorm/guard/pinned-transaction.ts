// Opens or joins a transaction and pins the fence in it. `fencedTransaction()` and transactional idempotent calls use
// it.

import type { DataSource, EntityManager, QueryRunner } from 'typeorm';

import { type Lease } from '../../core/index.js';
import { maxIdleMs, requireLevel, runPinned } from '../../sql/fence/index.js';
import type { DataSourceFence } from './fence/data-source-fence.js';
import type { IdleLimits } from './transactions/idle-transactions.js';
import type { Isolation, Transactions } from './transactions/transactions.js';

/** The parts of a DataSource's guard that its transactions need. */
export interface TransactionGuard {
  readonly dataSource: DataSource;
  readonly fence: DataSourceFence;
  readonly transactions: Transactions;
  readonly idleLimits: IdleLimits;
}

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
  guard: TransactionGuard,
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
