// Warns of an id that looks like a filter. The primitives that take an id call it.

import type { EntityMetadata } from 'typeorm';

import { warnOnce } from '../../core/index.js';

/**
 * Of an id such as `{ id, tenantId }`, only the primary key counts. The other columns cannot become conditions, because
 * programs also pass rows with outdated values. An entity or a whole copy of a row causes no warning.
 */
export function warnOfIgnoredColumns({ name, target, columns }: EntityMetadata, id: unknown): void {
  if (!id || typeof id !== 'object' || (typeof target === 'function' && id instanceof target)) return;
  const others = columns.filter(({ isPrimary }) => !isPrimary);
  const given = others.filter((column) => isGiven(column, id));
  const isRow = others.every((column) => !column.isSelect || column.isVirtual || given.includes(column));
  if (given.length > 0 && !isRow) warnOnce('ID_COLUMNS_IGNORED', { entity: name });
}

/** A column may be inside an embedded object, or be given as its relation, as in `{ tenant: { id } }`. */
function isGiven({ propertyPath, relationMetadata }: EntityMetadata['columns'][number], id: object): boolean {
  const valueAt = (path: string): unknown =>
    path.split('.').reduce<unknown>((value, name) => (value as Record<string, unknown> | null)?.[name], id);
  return [propertyPath, relationMetadata?.propertyPath].some((path) => path && valueAt(path) !== undefined);
}
