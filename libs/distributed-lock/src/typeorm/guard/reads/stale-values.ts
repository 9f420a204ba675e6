// Finds the columns in which a write could overwrite a change that was made after a read from before the lock.
// `EarlyReads` uses it for writes of copies and partial objects. See ADR 29.

import { isDeepStrictEqual } from 'node:util';

import type { ColumnMetadata, FencedEntity } from '../../fence/index.js';
import type { RowSnapshot } from '../calls/request-reads.js';
import { columnValue, operatorOf } from '../hooks/row-identity.js';

/**
 * A write looks like a copy of an earlier read if it repeats at least this many of that read's values. A single value
 * may repeat by coincidence, as when a status is set back.
 */
const VALUES_THAT_SHOW_A_COPY = 2;
/**
 * Matches the TypeORM operators that set a lower bound. In a write's criteria they do not prevent a lost update:
 * `balance >= amount` may still match after a concurrent change.
 */
const LOWER_BOUND = /^(?:moreThan|between)/;

/** A row's values, in the order of the entity's columns. Undefined for a column that was not loaded. */
type RowValues = RowSnapshot['values'];

interface WrittenColumn {
  readonly column: ColumnMetadata;
  readonly index: number;
  readonly value: unknown;
}

/** Describes the risk that a write loses an update because it is based on a given read from before its lock. */
export interface Exposure {
  /**
   * The indexes of the columns that were read before the lock and that the write sets, except those that the criteria
   * compare or that were read again under the lock.
   */
  readonly columns: readonly number[];
  /**
   * True if the write contains the same `Date` or JSON instance as the read from before the lock, which proves that its
   * values were copied from that read.
   */
  readonly isCopy: boolean;
  /**
   * True if the write may be based on the read from before the lock. False only if the request has since loaded and
   * written the row under one lock, and this write does not repeat the values of the old read.
   */
  readonly mayUseRead: boolean;
  /**
   * True if the write may be based on the read from before the lock, and has no protection against a lost update: it is
   * no compare-and-set, and no read under the lock has refreshed its values.
   */
  readonly isUnprotected: boolean;
  /**
   * True if the write appears to be based on the read from before the lock. That is enough for a warning, even if the
   * write is not rejected.
   */
  readonly isSuspect: boolean;
}

/** The values of one write, with the criteria that select its row. */
export class WrittenValues {
  /** All columns that the write changes, also those that SQL or TypeORM computes. */
  readonly columns: readonly number[];
  /** The columns whose values the application has computed. */
  readonly #given: readonly WrittenColumn[];
  /**
   * The columns that the application sets to a value, except those that also occur in the write's WHERE criteria. Empty
   * if the criteria compare the version column, which protects all columns.
   */
  readonly #unchecked: readonly WrittenColumn[];
  /**
   * True if the criteria compare the update date. That makes a stale write unlikely but not impossible, because two
   * writes can have the same date.
   */
  readonly #comparesUpdateDate: boolean;

  constructor(entity: FencedEntity, values: object, criteria: object) {
    const { columns, versionColumn, updateDateColumn } = entity.metadata;
    const versions = [versionColumn, updateDateColumn].filter((column) => column !== undefined);
    const written = columns.flatMap((column, index) => {
      if (column.isPrimary || column === entity.tokenColumn || entity.keyColumns.includes(column)) return [];
      const value = columnValue(column, values);
      return value !== undefined || versions.includes(column) ? { column, index, value } : [];
    });
    const isCompared = (column: ColumnMetadata): boolean => {
      const value = columnValue(column, criteria);
      return value !== undefined && !LOWER_BOUND.test(operatorOf(value) ?? '');
    };
    this.columns = written.map(({ index }) => index);
    // Leave out function values. TypeORM treats them as raw SQL, which the database evaluates on the current row, so
    // they cannot be stale.
    this.#given = written.filter(({ value }) => value !== undefined && typeof value !== 'function');
    this.#unchecked =
      versionColumn && isCompared(versionColumn)
        ? []
        : this.#given.filter(({ column }) => !isCompared(column));
    this.#comparesUpdateDate = updateDateColumn !== undefined && isCompared(updateDateColumn);
  }

  /** True if the criteria compare a written column, the version or the update date. */
  get #isCompareAndSet(): boolean {
    return this.#comparesUpdateDate || this.#unchecked.length < this.#given.length;
  }

  /** True if the write contains a `Date` or JSON object of this read. Such a value keeps its identity through shallow copies. */
  sharesObjectWith({ values }: RowSnapshot): boolean {
    // Skip columns with a transformer, which may return the same object for all reads.
    return this.#unchecked.some(
      ({ column, index, value }) =>
        !column.transformer && typeof value === 'object' && value !== null && value === values[index],
    );
  }

  /**
   * True if the write looks like a stale copy: it sets a column back to its value from before the lock, although a read
   * under the lock has shown a newer value, and it also changes another column. A legitimate refund can look the same.
   */
  reverts({ values: early, isSuperseded }: RowSnapshot, rereads: readonly RowValues[]): boolean {
    const current = (index: number): unknown => rereads.find((row) => row[index] !== undefined)?.[index];
    const isChange = ({ index, value }: WrittenColumn): boolean =>
      current(index) !== undefined && !isDeepStrictEqual(value, current(index));
    return (
      !isSuperseded &&
      this.#unchecked.some((one) => isChange(one) && isDeepStrictEqual(one.value, early[one.index])) &&
      this.#given.some((one) => isChange(one) && isDeepStrictEqual(early[one.index], current(one.index)))
    );
  }

  /**
   * Computes how far this write risks a lost update because of `read`, a read from before the lock.
   *
   * @param rereads the reads of the row under the lock
   *
   * @param isCopy true if the write counts as a copy of `read`, so that no later read protects it
   */
  exposureTo(read: RowSnapshot, rereads: readonly RowValues[], isCopy: boolean): Exposure {
    const exposed = this.#unchecked.filter(
      ({ index }) => read.values[index] !== undefined && (isCopy || !hasColumn(rereads, index)),
    );
    const repeats = exposed.filter(
      ({ index, value }) => value !== null && isDeepStrictEqual(value, read.values[index]),
    ).length;
    const mayUseRead = isCopy || !read.isSuperseded || repeats >= VALUES_THAT_SHOW_A_COPY;
    const isUnprotected =
      mayUseRead && exposed.length > 0 && !this.#isCompareAndSet && (isCopy || rereads.length === 0);
    const isSuspect =
      !this.#comparesUpdateDate &&
      (isCopy || isUnprotected || (mayUseRead && repeats > 0) || this.reverts(read, rereads));
    return { columns: exposed.map(({ index }) => index), isCopy, mayUseRead, isUnprotected, isSuspect };
  }
}

/** True if one of these reads has loaded the column. */
export function hasColumn(reads: readonly RowValues[], index: number): boolean {
  return reads.some((values) => values[index] !== undefined);
}
