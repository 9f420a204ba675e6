// Finds the columns in which a write could overwrite a change that came after an early read. `EarlyReads` uses it for
// writes of copies and partial objects. See ADR 29.

import { isDeepStrictEqual } from 'node:util';

import type { ColumnMetadata, FencedEntity } from '../../fence/index.js';
import type { RowSnapshot } from '../calls/request-reads.js';
import { columnValue, operatorOf } from '../hooks/row-identity.js';

/**
 * How many values of an earlier read a write must repeat to look like a copy of it. One may reappear by coincidence, as
 * when a status is set back.
 */
const VALUES_THAT_SHOW_A_COPY = 2;
/**
 * Lower bounds in the criteria do not prevent a stale write: `balance >= amount` may still match after a concurrent
 * change.
 */
const LOWER_BOUND = /^(?:moreThan|between)/;

/** A row's values, in the order of the entity's columns. Undefined for a column that was not loaded. */
type RowValues = RowSnapshot['values'];

interface WrittenColumn {
  readonly column: ColumnMetadata;
  readonly index: number;
  readonly value: unknown;
}

/** How far a write risks a lost update, given one read that came before its lock. */
export interface Exposure {
  /** The columns that the read has and the write sets, unless the criteria or a read under the lock protect them. */
  readonly columns: readonly number[];
  /** True if the write contains a `Date` or JSON object of that read, which proves that it is a copy. */
  readonly isCopy: boolean;
  /**
   * False if the request has since loaded and written the row under one lock, and this write does not repeat the values
   * of the old read.
   */
  readonly mayUseRead: boolean;
  /** True if the write may use the read, and neither its criteria nor a read under the lock protect any column. */
  readonly isUnprotected: boolean;
  /** True if the write looks as if it used the read. That is enough for a warning. */
  readonly isSuspect: boolean;
}

/** The values of one write, with the criteria that select its row. */
export class WrittenValues {
  /** All columns that the write changes, also those that SQL or TypeORM computes. */
  readonly columns: readonly number[];
  /** The columns whose values the application has computed. */
  readonly #given: readonly WrittenColumn[];
  /**
   * The columns of {@link #given} that the criteria do not compare. Empty if the criteria compare the version column.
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
    // A function is SQL, which the database evaluates on the current row.
    this.#given = written.filter(({ value }) => value !== undefined && typeof value !== 'function');
    this.#unchecked =
      versionColumn && isCompared(versionColumn)
        ? []
        : this.#given.filter(({ column }) => !isCompared(column));
    this.#comparesUpdateDate = updateDateColumn !== undefined && isCompared(updateDateColumn);
  }

  /** True if the criteria compare a written column, the version or the update date. */
  get isCompareAndSet(): boolean {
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
   * True if the write undoes a change between the early read and a read under the lock, and also changes another
   * column. A stale copy does that, but so does a legitimate refund.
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
   * How far this write risks a lost update because of `read`.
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
      mayUseRead && exposed.length > 0 && !this.isCompareAndSet && (isCopy || rereads.length === 0);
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
