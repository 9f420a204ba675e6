// Replaces the SELECT of one `save()`. `SingleSaves` creates it, and the hooks on TypeORM's query builders call it.
//
// TypeORM reads a row again only to find the changed columns. It gets presumed values instead, and the WHERE clause of
// its UPDATE verifies each of them. So the UPDATE either is the one that TypeORM would have built after a SELECT, or it
// matches no row.

import { isDate } from 'node:util/types';

import type { DeleteResult, EntityMetadata, ObjectLiteral } from 'typeorm';

import type { StatementBuilder, WriteMethod } from '../hooks/typeorm-hooks.js';
import type { AddParameter } from './column-comparisons.js';
import type { ColumnPlan, EntityPlan } from './entity-plan.js';

/**
 * Ends a `save()` whose UPDATE matched no row, or whose arguments have changed, before TypeORM changes the application's object. It never
 * reaches the application.
 */
export const MISMATCH = new Error('The row does not have the presumed values.');

/** What one column is presumed to hold, and the SQL that verifies it. */
interface Presumption {
  /** If the column is only known to change, any value other than the new one. */
  readonly value: unknown;
  readonly condition: string;
}

export class PresumedRow {
  stage: 'planned' | 'loaded' | 'sent' | 'written' = 'planned';

  private constructor(
    private readonly plan: EntityPlan,
    private readonly row: object,
    private readonly isOnlyRow: () => boolean,
    /** The values of `row` when `save()` was called. */
    private readonly given: readonly unknown[],
    private readonly presumed: ObjectLiteral,
    readonly condition: string,
    private readonly parameters: ObjectLiteral,
  ) {}

  /**
   * Undefined unless the database can verify a presumption for each column that `row` has.
   *
   * @param earlier the values with which `row` was last loaded or saved, from {@link valuesOf}
   * @param isOnlyRow whether the call still saves `row` alone, without relations
   */
  static of(
    plan: EntityPlan,
    row: object,
    earlier: readonly unknown[] | undefined,
    isOnlyRow: () => boolean,
  ): PresumedRow | undefined {
    const given = valuesOf(plan, row);
    const presumed: ObjectLiteral = {};
    const parameters: ObjectLiteral = {};
    let count = 0;
    const add: AddParameter = (value) => {
      const name = `lock_presumed_${count++}`;
      parameters[name] = value;
      return `:${name}`;
    };
    // Without autocommit, the write would wait for a COMMIT that is never sent.
    const conditions = plan.dialect === 'mysql' ? ['@@autocommit = 1'] : [];
    for (const [i, column] of plan.columns.entries()) {
      // TypeORM ignores a column whose property is undefined.
      if (given[i] === undefined && !column.isKey) continue;
      const presumption = presume(column, given[i], earlier?.[i], add);
      if (!presumption) return undefined;
      setAt(presumed, column.path, presumption.value);
      conditions.push(presumption.condition);
    }
    return new PresumedRow(plan, row, isOnlyRow, given, presumed, conditions.join(' AND '), parameters);
  }

  /** The result of the SELECT of `save()`. Undefined for any other query. */
  load(metadata: EntityMetadata): Promise<ObjectLiteral[]> | undefined {
    if (this.stage !== 'planned' || metadata !== this.plan.entity.metadata) return undefined;
    this.stage = 'loaded';
    return Promise.resolve([this.presumed]);
  }

  /**
   * Called before the guard gives a row its token. {@link load} must not fail instead: TypeORM would release its query runner while the
   * SELECT of another entity still connects, and that connection would be lost.
   *
   * @throws {MISMATCH} the arguments have changed
   */
  requireAsGiven(): void {
    if (this.#isUnsent() && !this.#isAsGiven()) throw MISMATCH;
  }

  /**
   * Adds the verification to the UPDATE of `save()`. False for a later statement, and for one of another call.
   *
   * @throws {MISMATCH} the first statement is not the presumed UPDATE, because the arguments have changed
   */
  restrict(builder: StatementBuilder, method: WriteMethod): boolean {
    const { callListeners, mainAlias } = builder.expressionMap;
    if (!this.#isUnsent() || callListeners) return false;
    const isOwn = mainAlias?.hasMetadata && mainAlias.metadata === this.plan.entity.metadata;
    if (this.stage === 'planned' || method !== 'update' || !isOwn) throw MISMATCH;
    this.stage = 'sent';
    builder.andWhere(this.#isAsGiven() ? this.condition : '1 = 0', this.parameters);
    return true;
  }

  /** @throws {MISMATCH} nothing was written */
  confirm({ affected }: Pick<DeleteResult, 'affected'>): void {
    if (!affected) throw MISMATCH;
    this.stage = 'written';
  }

  #isUnsent(): boolean {
    return this.stage === 'planned' || this.stage === 'loaded';
  }

  /** The application may change the arguments before it awaits `save()`, and TypeORM reads them only later. */
  #isAsGiven(): boolean {
    return (
      this.isOnlyRow() && valuesOf(this.plan, this.row).every((value, i) => isSame(value, this.given[i]))
    );
  }
}

/** In the order of the plan's columns. Dates are copied, because the application may change them in place. */
export function valuesOf({ columns }: EntityPlan, row: object): readonly unknown[] {
  return columns.map(({ column }): unknown => {
    const value: unknown = column.getEntityValue(row);
    return isDate(value) ? new Date(value.getTime()) : value;
  });
}

function presume(
  column: ColumnPlan,
  given: unknown,
  earlier: unknown,
  add: AddParameter,
): Presumption | undefined {
  const { name, comparison, isKey, isPlain } = column;
  // A function is SQL. After a mismatch, TypeORM would call it a second time.
  if (!isPlain || typeof given === 'function') return undefined;
  if (isKey) {
    const isUnchanged = comparison?.isExact && given !== null && (earlier === undefined || earlier === given);
    return isUnchanged ? holds(column, given, add) : undefined;
  }
  if (earlier !== undefined) return holds(column, earlier, add);
  // The column was not loaded, so it is presumed to change.
  if (!comparison) return undefined;
  if (given === null) return { value: undefined, condition: `${name} IS NOT NULL` };
  if (!comparison.accepts(given)) return undefined;
  if (!comparison.isExact) return holds(column, null, add);
  return { value: null, condition: `(${comparison.equals(name, given, add)}) IS NOT TRUE` };
}

function holds({ name, comparison }: ColumnPlan, value: unknown, add: AddParameter): Presumption | undefined {
  if (value === null) return { value, condition: `${name} IS NULL` };
  return comparison?.accepts(value) ? { value, condition: comparison.equals(name, value, add) } : undefined;
}

function isSame(one: unknown, other: unknown): boolean {
  return isDate(one) && isDate(other) ? one.getTime() === other.getTime() : one === other;
}

function setAt(object: ObjectLiteral, [property = '', ...rest]: readonly string[], value: unknown): void {
  if (rest.length === 0) object[property] = value;
  else setAt((object[property] ??= {}) as ObjectLiteral, rest, value);
}
