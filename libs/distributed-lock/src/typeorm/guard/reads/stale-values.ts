// Decides whether the values that a write sets come from an earlier read, by the rules of ADR 29. `ReadTracker` calls
// it for writes of copies and partial objects.

import { isDeepStrictEqual } from 'node:util';

import type { ColumnMetadata, FencedEntity } from '../../fence/index.js';
import type { RowSnapshot } from '../calls/request-reads.js';
import { columnValue, operatorOf } from '../hooks/row-identity.js';

/** One old value may reappear by coincidence, as when a status is set back. */
const VALUES_THAT_SHOW_A_COPY = 2;
/** `balance >= amount` still matches after a concurrent change. */
const LOWER_BOUND = /^(?:moreThan|between)/;

export class WrittenValues {
  readonly #written: readonly { column: ColumnMetadata; index: number; value: unknown }[];

  constructor(
    private readonly entity: FencedEntity,
    values: object,
  ) {
    this.#written = entity.metadata.columns.flatMap((column, index) => {
      if (column.isPrimary || column === entity.tokenColumn || entity.keyColumns.includes(column)) return [];
      const value = columnValue(column, values);
      // A function is SQL, which the database evaluates on the current row.
      return value === undefined || typeof value === 'function' ? [] : { column, index, value };
    });
  }

  /** True for a compare-and-set, such as `update({ id, version }, …)`. */
  areComparedBy(criteria: object): boolean {
    const { versionColumn, updateDateColumn } = this.entity.metadata;
    const columns = [versionColumn, updateDateColumn, ...this.#written.map(({ column }) => column)];
    return columns
      .map((column) => column && columnValue(column, criteria))
      .some((value) => value !== undefined && !LOWER_BOUND.test(operatorOf(value) ?? ''));
  }

  /** A `Date` or JSON value keeps its identity through shallow copies. A transformer may return one object for all reads. */
  shareObjectWith({ values }: RowSnapshot): boolean {
    return this.#written.some(
      ({ column, index, value }) =>
        !column.transformer && typeof value === 'object' && value !== null && value === values[index],
    );
  }

  /** For a row that was not read again under the lock. */
  mayDependOn({ values, consumed }: RowSnapshot): boolean {
    if (!consumed) return this.#written.some(({ index }) => values[index] !== undefined);
    const repeated = this.#written.filter(
      ({ index, value }) => value !== null && isDeepStrictEqual(value, values[index]),
    );
    return repeated.length >= VALUES_THAT_SHOW_A_COPY;
  }

  /** True when the write undoes a change between the two reads as a side effect of changing something else. */
  revert({ values: early, consumed }: RowSnapshot, fresh: RowSnapshot['values']): boolean {
    const changes = this.#written.filter(
      ({ index, value }) => fresh[index] !== undefined && !isDeepStrictEqual(value, fresh[index]),
    );
    return (
      !consumed &&
      changes.some(({ index, value }) => isDeepStrictEqual(value, early[index])) &&
      changes.some(({ index }) => isDeepStrictEqual(early[index], fresh[index]))
    );
  }
}
