// Decides whether one write to a fenced table replaces what another has stored. `LostUpdates` calls it. In doubt, it
// assumes so.

/** What one statement does to a fenced table, or to the junction table of a fenced entity. */
export interface RowChange {
  readonly table: string;
  /** An upsert counts as `update`, with `mayInsert`. */
  readonly verb: 'insert' | 'update' | 'delete';
  readonly mayInsert: boolean;
  /**
   * The primary keys of its rows, as text that is equal whenever the database may find them equal. Undefined if it selects rows by other
   * criteria, or if the database generates their keys.
   */
  readonly rows: ReadonlySet<string> | undefined;
  /** The data columns that an update assigns. */
  readonly assigned: readonly string[];
  /** `assigned`, without increments and without columns whose current value the statement compares. */
  readonly replaced: readonly string[];
}

/** True if `later` may undo `earlier`, when its values come from a read that has missed `earlier`. */
export function overwrites(later: RowChange, earlier: RowChange): boolean {
  return later.table === earlier.table && replacesData(later, earlier) && mayShareRow(later, earlier);
}

function replacesData(later: RowChange, earlier: RowChange): boolean {
  // A row whose key the database generates is new. Any other may be the deleted one.
  if (earlier.verb === 'delete') return later.mayInsert && later.rows !== undefined;
  if (later.verb === 'delete') return earlier.mayInsert || earlier.assigned.length > 0;
  return later.replaced.some((column) => earlier.mayInsert || earlier.assigned.includes(column));
}

function mayShareRow({ rows }: RowChange, { rows: earlierRows }: RowChange): boolean {
  return !rows || !earlierRows || [...rows].some((row) => earlierRows.has(row));
}
