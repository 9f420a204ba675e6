// `pg` and `mysql2` accept a query object in place of the text, and TypeORM passes it on. The hooks on `query()` read
// and replace its text here.

import type { Dialect } from './dialect.js';

/** The text, or an object such as `{ text, values }` for `pg` and `{ sql, values }` for `mysql2`. */
export type DriverQuery = string | object;

/** Stands for a query without a text, such as a prepared statement that only has a name. Its effect is unknown. */
const UNKNOWN_TEXT = 'EXECUTE';

export function textOf(dialect: Dialect, query: DriverQuery): string {
  if (typeof query === 'string') return query;
  const text = (Object(query) as Readonly<Record<string, unknown>>)[textProperty(dialect)];
  return typeof text === 'string' ? text : UNKNOWN_TEXT;
}

/** The same query with another text. A changed one loses its `name`, because `pg` allows only one text for a name. */
export function withText(dialect: Dialect, query: DriverQuery, text: string): DriverQuery {
  if (typeof query === 'string') return text;
  const original = textOf(dialect, query);
  if (text === original || original === UNKNOWN_TEXT) return query;
  const { values } = query as { readonly values?: unknown }; // template tags have a getter for it
  return { ...query, values, name: undefined, [textProperty(dialect)]: text };
}

function textProperty(dialect: Dialect): string {
  return dialect === 'postgres' ? 'text' : 'sql';
}
