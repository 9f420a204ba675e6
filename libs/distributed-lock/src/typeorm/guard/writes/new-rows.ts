// Tracks the rows that each open transaction has inserted. No other session sees them, so `WriteAccess` lets them be
// written without a lock.

import type { QueryRunner } from 'typeorm';

import { nextSequenceNumber } from '../../../core/index.js';
import type { FencedEntity } from '../../fence/index.js';
import type { NewRow } from '../connection/transaction.js';
import { primaryKeyOf, rowIdOf } from '../hooks/row-identity.js';
import type { GuardDependencies } from './guard-dependencies.js';

/** Bounds the size of a statement whose criteria do not name its rows. */
const MOST_LISTED = 500;

export type { NewRow };

export class NewRows {
  constructor(private readonly shared: Pick<GuardDependencies, 'transactions'>) {}

  add(runner: QueryRunner, entity: FencedEntity, row: object, key: string | null): void {
    const [id, primaryKey] = [rowIdOf(entity, row), primaryKeyOf(entity, row)];
    if (id && primaryKey)
      this.#of(runner)?.set(id, {
        table: entity.metadata.tablePath,
        primaryKey,
        key,
        insertedAt: nextSequenceNumber(),
      });
  }

  has(runner: QueryRunner, entity: FencedEntity, row: object): boolean {
    return this.among(runner, entity, [row]).length > 0;
  }

  /** @param rows undefined: the latest new rows of the entity */
  among(runner: QueryRunner, entity: FencedEntity, rows: readonly object[] | undefined): readonly NewRow[] {
    const inserted = this.#of(runner);
    if (!inserted?.size) return [];
    if (rows) return rows.flatMap((row) => inserted.get(rowIdOf(entity, row) ?? '') ?? []);
    return [...inserted.values()]
      .filter(({ table }) => table === entity.metadata.tablePath)
      .slice(-MOST_LISTED);
  }

  #of(runner: QueryRunner): Map<string, NewRow> | undefined {
    const transaction = this.shared.transactions.usedBy(runner);
    if (!transaction) return undefined;
    if (transaction.newRows) return transaction.newRows;
    const inserted = new Map<string, NewRow>();
    transaction.newRows = inserted;
    // After a rollback to a savepoint, another session may insert the same primary key.
    transaction.end.savepointListeners.push((since) => {
      for (const [id, { insertedAt }] of inserted) if (insertedAt > since) inserted.delete(id);
    });
    transaction.end.cleanups.push(() => inserted.clear());
    return inserted;
  }
}
