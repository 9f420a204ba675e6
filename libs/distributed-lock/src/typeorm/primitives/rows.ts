// Resolves the entity or repository that an application has passed to a repository and its DataSource. The primitives
// in this folder call it.

import type { DataSource, EntityTarget, ObjectLiteral, Repository } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';
import { guardedDataSources } from '../guard/index.js';

/**
 * An entity, or a repository of it.
 *
 * A repository selects the database. With `manager.getRepository(Invoice)` the work is a part of that
 * transaction. An entity alone means the guarded DataSource that has it, and no transaction.
 *
 * Do not rely on a tenant filter in methods that your repository overrides, because a helper may bypass them.
 */
export type RowsOf<E extends ObjectLiteral> = EntityTarget<E> | Repository<E>;

/** Selects the database, if several have the entity. */
export interface DataSourceChoice {
  /**
   * The DataSource to use if you pass an entity class instead of a repository. Default: the guarded DataSource that has
   * the entity.
   */
  readonly dataSource?: DataSource;
}

/**
 * @throws {LockConfigInvalidError} it is not clear which DataSource is meant
 */
export function repositoryOf<E extends ObjectLiteral>(
  rows: RowsOf<E>,
  { dataSource }: DataSourceChoice,
  caller: string,
): Repository<E> {
  return isRepository(rows) ? rows : (dataSource ?? dataSourceWith(rows, caller)).getRepository(rows);
}

/**
 * The only guarded DataSource that fits, for a call that names none.
 *
 * @throws {LockConfigInvalidError} there is none, or more than one
 */
export function onlyDataSource(
  caller: string,
  hasWhatIsNeeded: (dataSource: DataSource) => boolean,
): DataSource {
  const [one, another] = guardedDataSources().filter(hasWhatIsNeeded);
  if (one && !another) return one;
  throw new LockConfigInvalidError(
    `${caller} cannot choose its DataSource: ${one ? 'several guarded ones fit' : 'no guarded one fits'}. ` +
      'Nothing was done. Write { dataSource }, or give a repository in place of the entity.',
  );
}

/** The DataSource of each entity, so that a call does not search those of all tenants. */
const choices = new WeakMap<readonly DataSource[], WeakMap<object, DataSource>>();

function dataSourceWith(entity: EntityTarget<ObjectLiteral>, caller: string): DataSource {
  const search = (): DataSource => onlyDataSource(caller, (dataSource) => dataSource.hasMetadata(entity));
  if (typeof entity === 'string') return search();
  const guarded = guardedDataSources();
  return choices.getOrInsertComputed(guarded, () => new WeakMap()).getOrInsertComputed(entity, search);
}

function isRepository<E extends ObjectLiteral>(rows: RowsOf<E>): rows is Repository<E> {
  return typeof rows === 'object' && 'manager' in rows && 'metadata' in rows;
}

/** How many rows a statement wrote. All supported drivers report that. */
export function affectedRows({ affected }: { readonly affected?: number | null }): number {
  if (typeof affected === 'number') return affected;
  throw new Error(
    'This driver does not report how many rows a statement wrote, so the first writer cannot be determined.',
  );
}
