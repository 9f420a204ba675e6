// `fencedTransaction()`, which applications call inside a lock. It selects the DataSource and the locks, and runs
// `pinnedTransaction()`.

import type { DataSource, EntityManager } from 'typeorm';

import {
  type Lease,
  LockConfigInvalidError,
  type OptionRules,
  readOptions,
  requireLeaseForFence,
} from '../../core/index.js';
import { withOuterLocksLast } from '../../transaction/index.js';
import { dataSourceOf, isDeclaredReadOnly } from '../database/index.js';
import {
  type DataSourceGuard,
  guardOf,
  guardsOfLease,
  type Isolation,
  pinnedTransaction,
} from '../guard/index.js';

const PASS_LEASES = 'To use another lock than the innermost one, pass its lease: { leases: [lease] }';

/** Options of {@link fencedTransaction}. */
export interface FencedTransactionOptions {
  /**
   * The DataSource in which the transaction runs. Default: that of `manager`, or else the guarded DataSource whose rows
   * the lock protects. Set it if there are several.
   */
  readonly dataSource?: DataSource;
  /**
   * The isolation level. With `manager`, it must match that transaction. Default: that of the DataSource or
   * database.
   */
  readonly isolation?: Isolation;
  /**
   * The locks that must be held until the commit. Default: the innermost lock, and each outer lock of the same
   * DataSource whose call has not ended.
   */
  readonly leases?: readonly Lease[];
  /**
   * The manager of an open transaction. The work then runs in that transaction instead of a new one, and that
   * transaction can commit only while the lock is held.
   */
  readonly manager?: EntityManager;
}

const RULES: OptionRules<FencedTransactionOptions> = {
  dataSource: 'any',
  isolation: 'any',
  leases: 'any',
  manager: 'any',
};

/**
 * Runs `work` in a transaction that commits only while its lock is held. Call it inside a locked method. No
 * new owner can begin to work before the transaction has ended.
 *
 * `work` gets the manager of the transaction, and has to write through it.
 *
 * Other transactions check the lock only if they are asked to write a row of a fenced entity. This one checks it in
 * any case. So use it if the work only reads such a row, or links to it, and writes to other tables.
 *
 * The server ends the transaction if it is idle for two thirds of the ttl. So an owner that was stopped does
 * not keep the next one out. `idleLimitMs` of `guardDataSource()` changes that. SQLite has no such limit.
 * There, the transaction is the only writer of the whole file from its first statement on, and a stopped
 * process keeps all others out until it resumes or is killed.
 *
 * On MySQL and MariaDB, DDL commits what came before it, and ends the protection.
 *
 * @example
 * await locks.withLock('invoice:42', () => fencedTransaction((manager) => manager.save(invoice)));
 *
 * @throws {FencedOutError} there is a newer owner; nothing was written
 * @throws {LeaseLostError | LeaseUncertainError} a lock was lost or is in doubt; the transaction was rolled back
 * @throws {LockNotHeldError} no lock is held here; `work` did not run
 * @throws {LockInsideTransactionError} the transaction of `manager` began before the lock was taken; `work` did not run
 * @throws {LockConfigInvalidError} it is not clear which DataSource is meant, or it has no guards; `work` did not run
 * @throws {SessionEndedError} the session ended, for example at the idle limit; the transaction was rolled back
 * @throws {RolledBackAtCommitError} PostgreSQL rolled back, because a statement had failed and `work` had caught its error
 */
export async function fencedTransaction<T>(
  work: (manager: EntityManager) => Promise<T>,
  options: FencedTransactionOptions = {},
): Promise<T> {
  const {
    dataSource,
    isolation,
    leases: given,
    manager,
  } = readOptions('fencedTransaction()', options, RULES);
  const held = (given ?? [requireLeaseForFence()]).flatMap(({ each }) => each).map(({ hold }) => hold.lease);
  const named = dataSource ?? (manager?.queryRunner && dataSourceOf(manager.queryRunner));
  if (isDeclaredReadOnly(dataSource) || (manager && isDeclaredReadOnly(dataSourceOf(manager))))
    reject('it was given one with readOnly: true, or a manager of that. Use the guarded one');
  const guard = named ? guardGiven(named) : guardMeant(held);
  const leases = held.filter((lease) => guard.fence.concerns(lease));
  if (leases.length === 0) reject(`${lockOf(held)} protects none of its entities. ${PASS_LEASES}`);
  const pins = given ? { pins: leases } : withOuterLocksLast(guard.fence, leases);
  return pinnedTransaction(guard, { held: pins, isolation, manager }, (inner) => work(inner));
}

function guardGiven(dataSource: DataSource): DataSourceGuard {
  return (
    guardOf(dataSource) ?? reject('it has no guards. See DistributedLockTypeOrmModule and guardDataSource()')
  );
}

function guardMeant(leases: readonly Lease[]): DataSourceGuard {
  const [guard, another] = new Set(leases.flatMap(guardsOfLease));
  if (!guard) reject(`${lockOf(leases)} protects no rows of a guarded DataSource. ${PASS_LEASES}`);
  if (another) reject(`${lockOf(leases)} protects rows of several. Write { dataSource }`);
  return guard;
}

function lockOf(leases: readonly Lease[]): string {
  return leases.map(({ key }) => `"${key}"`).join(', ') || 'no lock';
}

function reject(why: string): never {
  throw new LockConfigInvalidError(
    `fencedTransaction() cannot choose its DataSource: ${why}. The work did not run.`,
  );
}
