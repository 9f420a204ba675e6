// Rejects a `save()` that finds nothing to change in a row which it has locked in another spelling, as `loan:ln-1` for
// `LN-1`. The row may need no UPDATE only because the owner of its own key has just made the same change, and the other
// rows of the transaction would commit without it. `UnchangedRows` calls it. See ADR 61.

import type { ObjectLiteral, QueryRunner } from 'typeorm';

import { matchKey, UnfencedWriteError } from '../../../core/index.js';
import { asBinaryText, driverCode } from '../../../sql/index.js';
import { dataSourceOf } from '../../database/index.js';
import { asUuid, type ColumnMetadata, type FencedEntity, isBoolean, isInteger } from '../../fence/index.js';
import type { PersistCall } from '../calls/call-context.js';
import { bypassQueue, queryInTurn } from '../connection/statement-queue.js';
import { isAfterFailure } from '../fence/commit-fences.js';
import { keyOfStored, rowIdOf, whereOf } from '../hooks/row-identity.js';
import { positional, type StatementBuilder } from '../hooks/typeorm-hooks.js';
import type { GuardDependencies } from './guard-dependencies.js';
import { NewRows } from './new-rows.js';

/** The most rows, and the most held keys, in one query. SQLite would reject a chain of 1,000 `OR`s. */
const MOST_IN_QUERY = 500;

/** MySQL cannot compare a column with text that its character set lacks. Such a key names no row. */
const NOT_COMPARABLE = /^ER_(?:CANT_AGGREGATE_\wCOLLATIONS|IMPOSSIBLE_STRING_CONVERSION)$/;

/** The key of a row, and a held key by which the database finds that row. */
interface Match {
  readonly key: string;
  readonly heldKey: string;
}

export class OtherSpellings {
  constructor(
    private readonly shared: GuardDependencies,
    private readonly persist: PersistCall,
    private readonly entity: FencedEntity,
  ) {}

  /** False if the row needs no lock or has its own, or if the application has not changed it since its read. */
  mustCheck(row: object, key: string | null): boolean {
    const { entity, shared } = this;
    const { runner, expectedLockToken } = this.persist;
    return (
      expectedLockToken === undefined &&
      (key === null || !this.#isHeld(entity.storedKey(key))) &&
      shared.policy.actionFor({ kind: 'no-lock', entity }) !== 'allow' &&
      !shared.readings.isAsLoaded(row) &&
      rowIdOf(entity, row) !== undefined &&
      !(runner && new NewRows(shared).has(runner, entity, row))
    );
  }

  /** @throws {UnfencedWriteError} the call holds another spelling of a row's key; its transaction will not commit */
  async check(rows: readonly object[]): Promise<void> {
    const { entity, shared } = this;
    const { runner: used, isCommitting } = this.persist;
    const held = shared.writeTokens.requestedFor(entity, null).map(({ key }) => key);
    if (!used || held.length === 0 || entity.keyColumns.length === 0) return;
    // The application may have saved through a copy of the DataSource that sets a tenant.
    const runner = used.isReleased ? dataSourceOf(used).createQueryRunner() : used;
    const find = (): Promise<Match | undefined> => this.#findSecondLock(runner, held, rows);
    try {
      const match = await (isCommitting ? bypassQueue(runner, find) : find()); // COMMIT has the turn
      if (match) shared.violations.otherSpelling({ entity, path: 'save()', key: match.key }, match.heldKey);
    } catch (error) {
      if (error instanceof UnfencedWriteError) shared.transactions.markRollbackOnly(runner, error);
      if (!isAfterFailure(error)) throw error;
    } finally {
      if (runner !== used) await runner.release();
    }
  }

  async #findSecondLock(
    runner: QueryRunner,
    held: readonly string[],
    rows: readonly object[],
  ): Promise<Match | undefined> {
    for (const someRows of chunksOf(rows))
      for (const someKeys of chunksOf(held))
        for (const match of await this.#matches(runner, someKeys, someRows))
          if (!this.#isHeld(match.key) && (await this.#wasLocked(match.key))) return match;
    return undefined;
  }

  #isHeld(key: string): boolean {
    return this.shared.writeTokens.requestedFor(this.entity, key).length > 0;
  }

  /** A program that never locks the stored spelling has one lock for the row. */
  async #wasLocked(key: string): Promise<boolean> {
    const { fence, tenantKeys } = this.shared;
    for (const qualifiedKey of tenantKeys.all(key)) if (await fence.newestOwner(qualifiedKey)) return true;
    return false;
  }

  /** Sends one SELECT, which reads the rows by their primary keys. */
  async #matches(runner: QueryRunner, held: readonly string[], rows: readonly object[]): Promise<Match[]> {
    const { entity } = this;
    const { metadata, keyColumns, template } = entity;
    const { dataSource } = this.shared;
    const ids = rows.map((row) => metadata.getEntityIdMap(row));
    const builder = dataSource
      .createQueryBuilder()
      .update(entity.target)
      .whereInIds(ids) as unknown as StatementBuilder;
    const cases = held.map((key, index) => {
      const conditions = (matchKey(template, key) as readonly string[]).map((text, part) =>
        this.#finds(builder, part, text),
      );
      return `WHEN ${conditions.join(' AND ')} THEN ${index}`;
    });
    const columns = keyColumns.map(({ databaseName }) => dataSource.driver.escape(databaseName));
    const sql =
      `SELECT ${columns.join(', ')}, CASE ${cases.join(' ')} END AS held_key_index ` +
      `FROM ${builder.getTableName(metadata.tablePath)}${builder.replacePropertyNamesForTheWholeQuery(whereOf(builder))}`;
    try {
      const found = await queryInTurn<ObjectLiteral[]>(
        runner,
        ...positional(dataSource, sql, builder.getParameters()),
      );
      return found.flatMap((stored) => {
        const heldKey = held[Number(stored['held_key_index'] ?? -1)];
        const key = heldKey && keyOfStored(dataSource.driver, entity, stored);
        return key ? { key: entity.storedKey(key), heldKey } : [];
      });
    } catch (error) {
      if (NOT_COMPARABLE.test(driverCode(error))) return [];
      throw error;
    }
  }

  /** The condition that `given` finds the row's value of this part of the key. It must not fail for any text. */
  #finds(builder: StatementBuilder, part: number, given: string): string {
    const { dataSource, dialect } = this.shared;
    const column = this.entity.keyColumns[part] as ColumnMetadata;
    const name = dataSource.driver.escape(column.databaseName);
    const text = this.entity.storedText(part, given);
    if (dialect === 'postgres' && text.includes('\0')) return 'FALSE';
    if (isBoolean(column)) return text === 'true' || text === 'false' ? `${name} = ${text}` : 'FALSE';
    const value = builder.createParameter(text);
    // Integers are compared as text, because MySQL reads a word, as in `loan:all`, as 0.
    if (isInteger(column) || !this.#isIdentifier(part, column))
      return `${asBinaryText(dialect, name)} = ${value}`;
    if (dialect !== 'postgres') return `${name} = ${value}`;
    // PostgreSQL fails the transaction for text that is no value of the type. A cast to text keeps only the collation.
    const [stored, type] = [`CAST(${name} AS text)`, `CAST(pg_typeof(${name}) AS text)`];
    return (
      `(${stored} = ${value} OR (${type} LIKE '%citext' AND lower(${stored}) = lower(${value})) ` +
      `OR (${type} = 'uuid' AND ${stored} = ${builder.createParameter(asUuid(text))}))`
    );
  }

  /**
   * Only a key of a table proves that two texts which the collation equates mean the same thing. For a child row
   * without a foreign key, that is the key of its parent, which has the same lock.
   */
  #isIdentifier(part: number, { type, collation }: ColumnMetadata): boolean {
    const { entities, dataSource } = this.shared;
    const typeName = dataSource.driver.normalizeType({ type });
    return entities.some((other) => {
      const column = other.keyColumns[part];
      if (!column || !other.hasKeysLike(this.entity) || column.collation !== collation) return false;
      return dataSource.driver.normalizeType({ type: column.type }) === typeName && isInKey(other, column);
    });
  }
}

function isInKey({ metadata }: FencedEntity, column: ColumnMetadata): boolean {
  const keys = [
    ...metadata.uniques,
    ...metadata.indices.filter(({ isUnique }) => isUnique),
    ...metadata.foreignKeys,
  ];
  return (
    column.isPrimary || !!column.referencedColumn || keys.some(({ columns }) => columns.includes(column))
  );
}

function* chunksOf<T>(list: readonly T[]): Generator<readonly T[]> {
  for (let at = 0; at < list.length; at += MOST_IN_QUERY) yield list.slice(at, at + MOST_IN_QUERY);
}
