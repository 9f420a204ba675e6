// Opens or joins a transaction and pins the fence in it. `fencedTransaction()` and transactional idempotent calls use
// it.

import type { DataSource, EntityManager, QueryRunner } from 'typeorm';

import { maxIdleMs, runPinned } from '../../sql/fence/index.js';
import type { Pipelines, SqlSession } from '../../sql/index.js';
import type { Claim } from '../../stores/sql/idempotency-table/index.js';
import { isRunning, neededLeases, requireLevel, type TransactionTokens } from '../../transaction/index.js';
import type { DataSourceFence } from './fence/data-source-fence.js';
import type { IdleLimits } from './transactions/idle-transactions.js';
import type { Isolation, Transactions } from './transactions/transactions.js';

/** The parts of a DataSource's guard that its transactions need. */
export interface TransactionGuard {
  readonly dataSource: DataSource;
  readonly fence: DataSourceFence;
  readonly transactions: Transactions;
  readonly idleLimits: IdleLimits;
  /** PostgreSQL only. */
  readonly pipelines: Pipelines | undefined;
}

export interface PinnedTransactionOptions {
  /** The locks whose fence is pinned. */
  readonly held: TransactionTokens;
  readonly isolation: Isolation | undefined;
  /** The server may end the transaction after this long without a statement. The ttl of the locks also sets such a limit. */
  readonly idleLimitMs?: number;
  /** If set, `work` runs in the open transaction of this manager. */
  readonly manager?: EntityManager | undefined;
  /**
   * With it, the transaction is pipelined where the client allows that, and this shares the round trip of the pins.
   * Elsewhere it does not run, and `work` gets the runner as its session.
   */
  readonly claim?: Claim | undefined;
}

/**
 * Runs `work` in a transaction that keeps the next owners of its locks out until it has ended. Its first statements pin the fence.
 *
 * @throws {FencedOutError} there is a newer owner; nothing was written
 * @throws {LockConfigInvalidError} the transaction of `manager` has another isolation level
 */
export async function pinnedTransaction<T>(
  guard: TransactionGuard,
  { held, isolation, idleLimitMs = Infinity, manager: joined, claim }: PinnedTransactionOptions,
  work: (manager: EntityManager, runner: QueryRunner, session: SqlSession) => Promise<T>,
): Promise<T> {
  const [leases, last = []] = [neededLeases(held), held.last];
  guard.fence.requireWritable([...leases, ...last.filter(isRunning)]);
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
  const { fence, idleLimits, pipelines, transactions } = guard;
  const begin = (body: (manager: EntityManager) => Promise<T>): Promise<T> =>
    isolation === undefined ? beginner.transaction(body) : beginner.transaction(isolation, body);
  const sessionOf = (runner: QueryRunner): SqlSession => {
    const pipeline = claim && transactions.of(runner)?.pipeline;
    return pipeline?.isUsable ? pipeline : runner;
  };
  const pinAfter = async (working: Promise<T>, runner: QueryRunner): Promise<T> => {
    const result = await working;
    for (const lease of last.filter(isRunning)) await fence.pinOuter(runner, lease);
    return result;
  };
  return runPinned<EntityManager, T>({
    isJoined: Boolean(outer),
    transaction: (body) =>
      claim && pipelines ? transactions.pipelined(pipelines, () => begin(body)) : begin(body),
    async pin(manager): Promise<void> {
      const runner = manager.queryRunner as QueryRunner;
      const session = sessionOf(runner);
      const limit = (): Promise<void> =>
        idleLimits.pinned(runner, Math.min(idleLimitMs, ...leases.map(maxIdleMs)), session);
      if (!claim || session === runner) {
        await limit();
        for (const lease of leases) {
          await fence.beforePin(runner, lease);
          await fence.pin(runner, lease, session);
        }
        return;
      }
      for (const lease of leases) await fence.beforePin(runner, lease);
      await inOneRoundTrip([
        limit(),
        ...leases.map((lease) => fence.pin(runner, lease, session)),
        claim(session),
      ]);
    },
    work(manager): Promise<T> {
      const runner = manager.queryRunner as QueryRunner;
      const result = work(manager, runner, sessionOf(runner));
      return last.length === 0 ? result : pinAfter(result, runner);
    },
  });
}

/** Throws the error of the first statement that failed. The server has skipped the later ones. */
async function inOneRoundTrip(statements: readonly Promise<unknown>[]): Promise<void> {
  for (const result of await Promise.allSettled(statements))
    if (result.status === 'rejected') throw result.reason;
}
