/** What a cell means under each convention that can read it. `1.250` has two readings, `1.250,00` has one. */
export type Readings<Convention extends string> = ReadonlyMap<Convention, string>;

/** The convention of a column, as shown by the cells that have only one reading. Undefined if there are none, or if they disagree. */
export function conventionOf<Cell, C extends string>(
  column: readonly Cell[],
  readingsOf: (cell: Cell) => Readings<C>,
  withoutEvidence?: C,
): C | undefined {
  const shown = new Set<C>();
  for (const cell of column) {
    const [only, other] = readingsOf(cell).keys();
    if (only !== undefined && other === undefined) shown.add(only);
  }
  return shown.size > 1 ? undefined : ([...shown][0] ?? withoutEvidence);
}

/** The distinct values that a cell may mean: none if it is invalid, two if it is ambiguous. */
export function valuesOf<C extends string>(readings: Readings<C>, convention: C | undefined): string[] {
  const allowed = [...readings].filter(([each]) => convention === undefined || each === convention);
  return [...new Set(allowed.map(([, value]) => value))];
}
