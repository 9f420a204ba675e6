// What one owner of a lock has read and written of entities without `@FencedBy`. It sends no statement.
// stale-updates.ts fills it, and asks it after the lock is lost.

import { isDate } from 'node:util/types';

export type RawRow = Readonly<Record<string, unknown>>;

/** The parts of TypeORM's metadata that are read here. */
export interface Table {
  readonly tablePath: string;
  readonly tableName: string;
  readonly primaryColumns: readonly { readonly databaseName: string }[];
}

interface Read {
  readonly table: Table;
  /** A column's name in the rows is this prefix and its name in the database. */
  readonly prefix: string;
  /** As the driver has returned them. They are not copied. */
  readonly rows: readonly RawRow[];
  /** True if the rows may have values that a rollback undoes. */
  readonly isInTransaction: boolean;
}

/** These bound the memory of a long call. The newest read is always kept. */
const MOST_ROWS = 1_000;
const MOST_VALUES = 100;
const TRAILING_ZEROS = /^(-?\d+)(?:\.0+|(\.\d*[1-9])0+)$/;

export class SeenRows {
  readonly #reads: Read[] = [];
  #rowCount = 0;
  /** By table and column, the values that this owner has written. Null if only the database knows one of them. */
  readonly #written = new Map<string, Map<string, Set<string> | null>>();

  noteRead(read: Read): void {
    this.#reads.push(read);
    this.#rowCount += read.rows.length;
    while (this.#rowCount > MOST_ROWS && this.#reads.length > 1)
      this.#rowCount -= (this.#reads.shift() as Read).rows.length;
  }

  /** @param value undefined if the database computes or converts it */
  noteWrite({ tablePath }: Table, column: string, value: unknown): void {
    const columns = this.#written.getOrInsertComputed(tablePath, () => new Map());
    const values = columns.getOrInsertComputed(column, () => new Set());
    if (value === undefined || values?.size === MOST_VALUES) columns.set(column, null);
    else values?.add(textOf(value));
  }

  /** Call it if the owner may have changed or read rows in a way that is not noted here. */
  forget(isOutdated: (read: Read) => boolean): void {
    const kept = this.#reads.filter((read) => !isOutdated(read));
    this.#reads.splice(0, Infinity, ...kept);
    this.#rowCount = kept.reduce((count, { rows }) => count + rows.length, 0);
  }

  /** The values of the first primary column in the newest rows that were read of this table. */
  idsOf(table: Table): readonly unknown[] {
    const name = table.primaryColumns[0]?.databaseName;
    const ids = this.#readsOf(table).flatMap(({ prefix, rows }) => rows.map((row) => row[prefix + name]));
    return [...new Set(ids)].filter((id) => id != null).slice(-MOST_ROWS);
  }

  /** True if `current` has a value in `column` that this owner has neither read last nor written. */
  isChangedByOthers(table: Table, current: RawRow, column: string): boolean {
    const written = this.#written.get(table.tablePath)?.get(column);
    const [before, now] = [this.#lastRead(table, current, column), current[column]];
    if (written === null || !areComparable(before, now)) return false;
    return textOf(now) !== textOf(before) && !written?.has(textOf(now));
  }

  #lastRead(table: Table, current: RawRow, column: string): unknown {
    for (const { prefix, rows } of this.#readsOf(table).toReversed()) {
      const isSameRow = (row: RawRow): boolean =>
        table.primaryColumns.every(
          ({ databaseName }) => textOf(row[prefix + databaseName]) === textOf(current[databaseName]),
        );
      const value = rows.find(isSameRow)?.[prefix + column];
      if (value !== undefined) return value;
    }
    return undefined;
  }

  #readsOf({ tablePath }: Table): readonly Read[] {
    return this.#reads.filter(({ table }) => table.tablePath === tablePath);
  }
}

/** An object, such as parsed JSON, is shared with its entity, so the application may have changed it since the read. */
function areComparable(before: unknown, now: unknown): boolean {
  const isScalar = (value: unknown): boolean => value === null || typeof value !== 'object';
  if (before === undefined || !isScalar(before) || !isScalar(now)) return false;
  return before === null || now === null || typeof before === typeof now;
}

/** Drivers return a boolean as a number, and a number as text, perhaps with trailing zeros. */
function textOf(value: unknown): string {
  const text = String(value);
  if (value === null) return text;
  if (typeof value === 'boolean' || isDate(value)) return `=${Number(value)}`;
  return `=${text.replace(TRAILING_ZEROS, '$1$2')}`;
}
