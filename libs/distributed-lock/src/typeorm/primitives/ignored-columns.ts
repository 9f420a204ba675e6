// Rejects an id that looks like a filter. The primitives that take an id call it.

import type { EntityMetadata } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';

/**
 * Of an id such as `{ id, tenantId }`, only the primary key counts. The other columns cannot become conditions, because
 * programs also pass rows with outdated values. An entity or a whole copy of a row is accepted.
 *
 * @throws {LockConfigInvalidError} the id has some other columns, but not all
 */
export function rejectIgnoredColumns({ name, target, columns }: EntityMetadata, id: unknown): void {
  if (!id || typeof id !== 'object' || (typeof target === 'function' && id instanceof target)) return;
  // The caller rejects an incomplete primary key, with better advice.
  if (columns.some((column) => column.isPrimary && !isGiven(column, id))) return;
  const others = columns.filter(({ isPrimary }) => !isPrimary);
  const given = others.filter((column) => isGiven(column, id));
  const isRow = others.every((column) => !column.isSelect || column.isVirtual || given.includes(column));
  if (given.length === 0 || isRow) return;
  const names = given.map(({ propertyPath }) => `<${propertyPath}>`).join(', ');
  throw new LockConfigInvalidError(
    `The id given for ${name} has ${names} beside its primary key. Only the primary key selects the row, so the call could ` +
      "reach another tenant's row. Nothing was done. Pass the primary key alone, or the row of findOneByOrFail({ id, tenantId }).",
  );
}

/** A column may be inside an embedded object, or be given as its relation, as in `{ tenant: { id } }`. */
function isGiven({ propertyPath, relationMetadata }: EntityMetadata['columns'][number], id: object): boolean {
  const valueAt = (path: string): unknown =>
    path.split('.').reduce<unknown>((value, name) => (value as Record<string, unknown> | null)?.[name], id);
  return [propertyPath, relationMetadata?.propertyPath].some((path) => path && valueAt(path) !== undefined);
}
