// `readAndFence()`, which applications call inside a lock. It selects the DataSource, and `FencedReads` sends the
// statements.

import type { DataSource, EntityManager, EntityTarget, ObjectLiteral } from 'typeorm';

import {
  readOptions,
  type OptionRules,
  contextLeases,
  type Lease,
  LockConfigInvalidError,
  LockNotHeldError,
} from '../../core/index.js';
import { dataSourceOf } from '../database/index.js';
import { type DataSourceGuard, guardOf, guardsOfLease, readOnlyGuardOf } from '../guard/index.js';
import { rejectIgnoredColumns } from './ignored-columns.js';

/** Options of {@link readAndFence}. */
export interface ReadAndFenceOptions {
  /**
   * The DataSource to read from. Default: that of `manager`, or the guarded DataSource in which the lock protects the
   * entity.
   */
  readonly dataSource?: DataSource;
  /**
   * The manager whose transaction or connection reads the row. Without a transaction, that of a replica or of another
   * DataSource is ignored.
   */
  readonly manager?: EntityManager;
}

const RULES: OptionRules<ReadAndFenceOptions> = { dataSource: 'any', manager: 'any' };

/**
 * Reads a row and writes the token of its lock onto it, in one step. From then on, no earlier owner can change the row. Resolves with null
 * if there is no such row.
 *
 * `id` is the value of the primary column, or an object with all of them. The entity comes as from `findOne()`, with eager relations and
 * without soft-deleted rows. Versions and update dates stay as they are. It takes one statement on PostgreSQL, and elsewhere two in one
 * transaction.
 *
 * @example
 * await locks.withLock('invoice:42', async () => {
 *   const invoice = await readAndFence(Invoice, '42');
 *   if (invoice?.status === 'READY') await invoices.update('42', { status: 'APPROVED' });
 * });
 *
 * @throws {FencedOutError} a newer owner has the lock, or another lock protects the row
 * @throws {LeaseLostError | LeaseUncertainError | LockNotHeldError} the lock is over or in doubt, or none is held here; nothing was read
 * @throws {UnfencedWriteError} the lock that is held here does not protect rows of the entity, or the DataSource is read-only; nothing was read
 * @throws {LockConfigInvalidError} the entity is not fenced, several guarded DataSources have it or none, or the id is not complete;
 *   nothing was read
 */
export async function readAndFence<Entity extends ObjectLiteral>(
  target: EntityTarget<Entity>,
  id: string | number | bigint | Date | Partial<Entity>,
  options: ReadAndFenceOptions = {},
): Promise<Entity | null> {
  const { dataSource, manager } = readOptions('readAndFence()', options, RULES);
  const named = dataSource ?? (manager?.queryRunner && dataSourceOf(manager.queryRunner));
  if (named?.hasMetadata(target))
    readOnlyGuardOf(named)?.requireUnfenced(named.getMetadata(target), 'readAndFence()');
  const guard = named ? guardGiven(named) : guardMeant(target);
  const entity = guard.dataSource.hasMetadata(target)
    ? guard.entityOf(guard.dataSource.getMetadata(target))
    : undefined;
  if (!entity) reject('the entity is not fenced there');
  rejectIgnoredColumns(entity.metadata, id);
  return (await guard.reads.read(entity, id, manager ?? guard.dataSource.manager)) as Entity | null;
}

function guardGiven(dataSource: DataSource): DataSourceGuard {
  return guardOf(dataSource) ?? reject('its DataSource has no guards. See guardDataSource()');
}

/** @throws {LockNotHeldError} nothing is held here */
function guardMeant(target: EntityTarget<ObjectLiteral>): DataSourceGuard {
  const { key } = requireAnyLease();
  const guards = contextLeases()
    .flatMap(guardsOfLease)
    .filter(({ dataSource }) => dataSource.hasMetadata(target));
  const [guard, another] = new Set(guards);
  if (!guard) reject(`"${key}", held here, protects no rows of a guarded DataSource that has this entity`);
  if (another) reject('several DataSources have this entity. Write { dataSource }');
  return guard;
}

function requireAnyLease(): Lease {
  const [lease] = contextLeases();
  if (lease) return lease;
  throw new LockNotHeldError(
    'readAndFence() fences a row by a lock, and none is held here. Nothing was read. Call it inside a @Locked method or ' +
      'withLock(), or read with findOneBy().',
    { outcome: 'not-started' },
  );
}

function reject(why: string): never {
  throw new LockConfigInvalidError(`readAndFence() does not know where to read: ${why}. Nothing was read.`);
}
