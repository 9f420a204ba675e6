// Lets a seeder repeat its `orIgnore()` without a lock. The guard rejects such a row once its key has been locked, because
// it might recreate a removed one. A row that exists would be skipped anyway, so it is left out of the statement.
// `BuilderGuards` calls it.
//
// `OR EXISTS` in the guard is no substitute: on PostgreSQL, it recreates a row whose deletion commits meanwhile.

import type { EntityMetadata, ObjectLiteral, QueryRunner } from 'typeorm';

import { storedKey } from '../../../sql/index.js';
import type { FencedEntity } from '../../fence/index.js';
import { isUnfenced } from '../calls/call-context.js';
import { positional, type StatementBuilder } from '../hooks/typeorm-hooks.js';
import type { GuardDependencies } from './guard-dependencies.js';

const KEYS_PER_STATEMENT = 500;

export class ExistingRows {
  constructor(private readonly shared: GuardDependencies) {}

  /** Runs `insert`, without the rows that exist and that the guard would reject. */
  async leaveOut(
    entity: FencedEntity,
    builder: StatementBuilder,
    insert: () => Promise<unknown>,
  ): Promise<unknown> {
    const { expressionMap } = builder;
    const given = expressionMap.valuesSet;
    const rows = [given ?? []].flat();
    const unlocked = this.#withoutLock(entity, rows);
    if (unlocked.size === 0) return insert();
    const existing = await this.#existing(entity, builder, unlocked);
    if (existing.size === 0) return insert();
    expressionMap.valuesSet = rows.filter((row) => !existing.has(row));
    try {
      return await insert();
    } finally {
      expressionMap.valuesSet = given;
    }
  }

  /** The rows that need a key that was never locked, each with that key. */
  #withoutLock(entity: FencedEntity, rows: readonly ObjectLiteral[]): ReadonlyMap<ObjectLiteral, string> {
    const { policy, writeTokens } = this.shared;
    const unlocked = new Map<ObjectLiteral, string>();
    if (isUnfenced() || policy.actionFor({ kind: 'no-lock', entity }) !== 'refuse') return unlocked;
    for (const row of rows) {
      try {
        const key = entity.keyOf(row);
        if (key !== null && !writeTokens.forKey(entity, key)) unlocked.set(row, key);
      } catch {
        // The guard throws this error itself, unless a listener mends the row first.
      }
    }
    return unlocked;
  }

  async #existing(
    entity: FencedEntity,
    builder: StatementBuilder,
    unlocked: ReadonlyMap<ObjectLiteral, string>,
  ): Promise<ReadonlySet<ObjectLiteral>> {
    const storedKeysOf = (key: string): string[] => this.shared.tenantKeys.all(key).map(storedKey);
    const runner = builder.obtainQueryRunner();
    try {
      const locked = await this.#lockedAmong(runner, [...new Set(unlocked.values())].flatMap(storedKeysOf));
      const existing = new Set<ObjectLiteral>();
      for (const [row, key] of unlocked)
        if (
          storedKeysOf(key).some((one) => locked.has(one)) &&
          (await this.#exists(runner, entity, builder, row))
        )
          existing.add(row);
      return existing;
    } finally {
      if (runner !== builder.queryRunner) await runner.release();
    }
  }

  async #lockedAmong(runner: QueryRunner, keys: readonly string[]): Promise<ReadonlySet<string>> {
    const { dataSource, expressions } = this.shared;
    const column = dataSource.driver.escape('key');
    const sql = `SELECT ${column} FROM ${expressions.fenceTable} WHERE ${column} IN (:...keys)`;
    const locked = new Set<string>();
    for (let first = 0; first < keys.length; first += KEYS_PER_STATEMENT) {
      const built = positional(dataSource, sql, { keys: keys.slice(first, first + KEYS_PER_STATEMENT) });
      for (const { key } of (await runner.query(...built)) as { key: unknown }[]) locked.add(String(key));
    }
    return locked;
  }

  /** True if the table has a row with the same values in a unique key. */
  async #exists(
    runner: QueryRunner,
    { metadata }: FencedEntity,
    builder: StatementBuilder,
    row: ObjectLiteral,
  ): Promise<boolean> {
    const { dataSource } = this.shared;
    const { driver } = dataSource;
    const inserted = builder.getInsertedColumns();
    const parameters: ObjectLiteral = {};
    const conditions = uniqueKeysOf(metadata).flatMap((columns, i) => {
      const values = columns.map((column): unknown => column.getEntityValue(row));
      const isGiven = values.every((value) => value != null && typeof value !== 'function');
      if (!isGiven || !columns.every((column) => inserted.includes(column))) return [];
      const parts = columns.map((column, j) => {
        parameters[`value_${i}_${j}`] = driver.preparePersistentValue(values[j], column) as unknown;
        return `${driver.escape(column.databaseName)} = :value_${i}_${j}`;
      });
      return parts.join(' AND ');
    });
    if (conditions.length === 0) return false;
    const sql = `SELECT 1 FROM ${builder.getTableName(metadata.tablePath)} WHERE ${conditions.join(' OR ')}`;
    return ((await runner.query(...positional(dataSource, sql, parameters))) as unknown[]).length > 0;
  }
}

function uniqueKeysOf({ primaryColumns, uniques, indices }: EntityMetadata): EntityMetadata['columns'][] {
  const whole = indices.filter(({ isUnique, where }) => isUnique && !where);
  const keys = [primaryColumns, ...[...uniques, ...whole].map(({ columns }) => columns)];
  return keys.filter((columns) => columns.length > 0);
}
