export const COLUMNS = ['id', 'tenant', 'customer', 'amount', 'currency', 'due_date'] as const;
export type Column = (typeof COLUMNS)[number];

/** The column that a header cell names. `Due Date`, `dueDate` and `Due date (UTC)` all name `due_date`. */
export function columnNamed(cell: string): Column | undefined {
  const name = cell.toLowerCase().replace(/\(utc\)|[\s_*:"-]/g, '');
  return COLUMNS.find((column) => column.replace('_', '') === name);
}

/** What is wrong with one field of an invoice. */
export class FieldError extends Error {
  override readonly name = 'FieldError';

  constructor(
    readonly column: Column,
    message: string,
  ) {
    super(`${column} ${message}`);
  }
}
