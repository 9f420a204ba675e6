// `fenced()`, a wrapper for applications that want a write to fail if its repository is not guarded.

import type { DataSource, ObjectLiteral, Repository } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';
import { guardOf, readOnlyGuardOf } from '../guard/index.js';

/** What {@link fenced} returns: four methods of a repository. */
export type FencedRepository<Entity extends ObjectLiteral> = Pick<
  Repository<Entity>,
  'delete' | 'softDelete' | 'restore' | 'upsert'
>;

/**
 * Returns `delete`, `softDelete`, `restore` and `upsert` of a repository. The repository's own methods are guarded in the same way. These
 * also reject with `LOCK_CONFIG_INVALID` if the entity is not fenced or its DataSource is not guarded.
 *
 * @example
 * await locks.withLock('invoice:42', () => fenced(invoices).delete({ id: '42' }));
 */
export function fenced<Entity extends ObjectLiteral>(
  repository: Repository<Entity>,
): FencedRepository<Entity> {
  return {
    delete: (...args) => guarded(repository, 'delete', () => repository.delete(...args)),
    softDelete: (...args) => guarded(repository, 'softDelete', () => repository.softDelete(...args)),
    restore: (...args) => guarded(repository, 'restore', () => repository.restore(...args)),
    upsert: (...args) => guarded(repository, 'upsert', () => repository.upsert(...args)),
  };
}

/** Checks at each call, because a service may wrap its repositories before the guard is installed. */
async function guarded<T>(
  repository: Repository<ObjectLiteral>,
  method: keyof FencedRepository<ObjectLiteral>,
  work: () => Promise<T>,
): Promise<T> {
  const path = `fenced(repository).${method}()`;
  const { manager, metadata } = repository;
  // TypeORM 0.3 calls it `connection`.
  const { dataSource, connection } = manager as { dataSource?: DataSource; connection?: DataSource };
  const source = (dataSource ?? connection) as DataSource;
  readOnlyGuardOf(source)?.requireUnfenced(metadata, path);
  const guard = guardOf(source);
  if (!guard)
    reject(path, 'its DataSource has no guards. See DistributedLockTypeOrmModule and guardDataSource()');
  if (!guard.entityOf(metadata)) {
    reject(
      path,
      `${metadata.name} is not fenced. Write @FencedBy('…:<id>') above it, or use the repository itself`,
    );
  }
  return work();
}

function reject(path: string, why: string): never {
  throw new LockConfigInvalidError(`${path} cannot be guarded: ${why}. Nothing was sent.`);
}
