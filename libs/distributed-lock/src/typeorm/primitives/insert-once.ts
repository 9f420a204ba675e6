// `insertOnce()`, which applications call to deduplicate by a unique key of the table, without a lock.

import type { DeepPartial, FindOneOptions, FindOptionsWhere, ObjectLiteral, Repository } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';
import { driverCode } from '../../sql/index.js';
import { dialectOf, dataSourceOf } from '../database/index.js';
import { guardOf } from '../guard/index.js';
import { boundedWrite, isInTransaction, timeoutOf, type TimeoutOption } from './bounded.js';
import { type DataSourceChoice, repositoryOf, type RowsOf } from './rows.js';

/** Options of {@link insertOnce}. */
export interface InsertOnceOptions<E> extends TimeoutOption, DataSourceChoice {
  /**
   * The properties of the unique constraint that identifies the row, such as `['orderId']`. Default: the primary key.
   */
  readonly key?: readonly (keyof E & string)[];
}

/** What {@link insertOnce} has found or made. */
export interface InsertedOnce<E> {
  /** True when this call inserted the row. */
  readonly inserted: boolean;
  /** The row that is there now. Either this call has inserted it, or another one was first. */
  readonly row: E;
}

type InsertOptions<E extends ObjectLiteral> = {
  readonly timeoutMs: number;
  readonly where: FindOptionsWhere<E>;
};

/** PostgreSQL; MySQL and MariaDB; SQLite. */
const DUPLICATE = /^(?:23505|ER_DUP_ENTRY|SQLITE_CONSTRAINT_(?:UNIQUE|PRIMARYKEY|ROWID))$/;
/** The dialects on which a plain read in a transaction may miss a row that a write conflicts with. */
const OLD_SNAPSHOTS: ReadonlySet<string> = new Set(['mysql']);
/**
 * The conflicting row may be deleted before it can be read, so the insert is retried once. If that fails too, the cause
 * is another one.
 */
const MAX_TRIES = 2;

/**
 * Inserts a row, unless one with the same key exists. Of several concurrent callers, exactly one inserts, and
 * all get its row.
 *
 * It is for "once per order" and "once per message". The unique key of the table decides, so the table needs
 * one. Errors of other keys and constraints are thrown as they are. A soft-deleted row counts as existing. On
 * a fenced entity, insert under the lock of the row.
 *
 * `LockEvents` emits `insert-prevented` for an existing row, if the DataSource is guarded.
 *
 * It does not wait for what the first caller does next. If the transaction of that caller is rolled back, its
 * row was never there.
 *
 * @example
 * const { inserted } = await insertOnce(invoices, { id: '42', status: 'NEW' });
 * if (!inserted) console.log('Another call was first.');
 *
 * @throws {LockTimeoutError} another transaction has inserted the same key, and has not committed for `timeoutMs`; nothing was written
 * @throws {LockConfigInvalidError} `values` lack a part of the key, or it is not clear which DataSource is meant
 */
export async function insertOnce<E extends ObjectLiteral>(
  rows: RowsOf<E>,
  values: DeepPartial<E>,
  options: InsertOnceOptions<E> = {},
): Promise<InsertedOnce<E>> {
  const repository = repositoryOf(rows, options, 'insertOnce()');
  const insertOptions = {
    timeoutMs: timeoutOf('insertOnce()', options, { key: 'any' }),
    where: keyOf(repository, values, options.key),
  };
  let duplicate: unknown;
  for (let tries = 0; tries < MAX_TRIES; tries += 1) {
    try {
      return { inserted: true, row: await insert(repository, values, insertOptions) };
    } catch (error) {
      if (!DUPLICATE.test(driverCode(error))) throw error;
      duplicate = error;
    }
    const row = await findExisting(repository, insertOptions);
    if (row) {
      guardOf(dataSourceOf(repository.manager))?.emitInsertPrevented(repository.metadata);
      return { inserted: false, row };
    }
  }

  throw duplicate;
}

function insert<E extends ObjectLiteral>(
  repository: Repository<E>,
  values: DeepPartial<E>,
  { timeoutMs }: InsertOptions<E>,
): Promise<E> {
  return boundedWrite(repository, { timeoutMs, caller: 'insertOnce()' }, async (inner) => {
    const row = inner.create(values);
    await inner.insert(row);
    return row;
  });
}

/**
 * Reads the conflicting row from the primary. In a transaction of MySQL or MariaDB the read locks, because the snapshot
 * may be older than the row.
 */
function findExisting<E extends ObjectLiteral>(
  repository: Repository<E>,
  { timeoutMs, where }: InsertOptions<E>,
): Promise<E | null> {
  const { manager } = repository;
  const oldSnapshot = isInTransaction(manager) && OLD_SNAPSHOTS.has(dialectOf(dataSourceOf(manager)));
  const find: FindOneOptions<E> = {
    where,
    withDeleted: true,
    ...(oldSnapshot && { lock: { mode: 'pessimistic_read' }, loadEagerRelations: false }),
  };
  return boundedWrite(repository, { timeoutMs, caller: 'insertOnce()' }, (inner) => inner.findOne(find));
}

/** @throws {LockConfigInvalidError} a part is missing */
function keyOf<E extends ObjectLiteral>(
  { metadata }: Repository<E>,
  values: DeepPartial<E>,
  key: readonly string[] | undefined,
): FindOptionsWhere<E> {
  if (key?.length === 0) reject('its key has no properties');
  const columns = key
    ? key.map(
        (property) =>
          metadata.findColumnWithPropertyName(property) ?? reject(`it has no column "${property}"`),
      )
    : metadata.primaryColumns;
  const parts = columns.map((column) => {
    if (column.getEntityValue(values) == null) reject(`the values have no "${column.propertyPath}"`);
    return column.getEntityValueMap(values) as object;
  });
  return Object.assign({}, ...parts) as FindOptionsWhere<E>;

  function reject(why: string): never {
    throw new LockConfigInvalidError(
      `insertOnce() cannot detect an existing row of ${metadata.name}: ${why}. Nothing was written. Give all parts ` +
        "of a unique key, and name it if it is not the primary one: { key: ['orderId'] }.",
    );
  }
}
