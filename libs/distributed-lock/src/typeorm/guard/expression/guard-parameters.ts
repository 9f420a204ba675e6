// Turns the keys and tokens of guards into named parameters of their statement. `GuardExpressions` creates one
// `GuardParameters` for each statement.

import type { Dialect } from '../../../sql/index.js';

/** Writes a value into a guard: as a literal, or as a parameter of the statement. */
export interface ValueWriter {
  text(value: string): string;
  token(value: number): string;
}

/** V8 has to look up a new string before it can use it as a property name. These cover the usual guard. */
const NAMES = Array.from({ length: 16 }, (_, index) => newName(index));

export class GuardParameters implements ValueWriter {
  /** How many placeholders it has written. Some drivers need a parameter for each, also if their names are equal. */
  placeholders = 0;
  readonly #values: unknown[] = [];
  #lastToken: { readonly token: number; readonly sql: string } | undefined;

  constructor(private readonly dialect: Dialect) {}

  /** MySQL compares bytes whatever the collation is. The other databases compare it with text, so they need no cast. */
  text(value: string): string {
    this.placeholders += 1;
    return this.#add(this.dialect === 'mysql' ? Buffer.from(value) : value);
  }

  /** A guard needs its token several times in a row, and they share one parameter. */
  token(token: number): string {
    this.placeholders += 1;
    if (this.#lastToken?.token !== token) {
      // For SQLite, TypeORM would write a number into the text.
      const sql = this.dialect === 'mysql' ? this.#add(token) : `CAST(${this.#add(String(token))} AS bigint)`;
      this.#lastToken = { token, sql };
    }
    return this.#lastToken.sql;
  }

  addTo(parameters: Record<string, unknown>): void {
    this.#values.forEach((value, index) => (parameters[nameOf(index)] = value));
  }

  #add(value: unknown): string {
    return `:${nameOf(this.#values.push(value) - 1)}`;
  }
}

function nameOf(index: number): string {
  return NAMES[index] ?? newName(index);
}

function newName(index: number): string {
  return `lock_guard_${index}`;
}
