// The mark of a DataSource with `readOnly: true`, and the rule that no store may use such a DataSource.

import type { DataSource } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';
import { realDataSource } from './data-source.js';

/** A global symbol, because checks/data-sources.ts reads it too. A copy of the DataSource gets it as well. */
const READ_ONLY = Symbol.for('nestjs-distributed-lock/read-only');
/** The DataSources in whose databases a store keeps its locks or records. */
const ofStores = new WeakSet<DataSource>();

/** Follows an error that a guard causes on a DataSource that cannot write, or should not. */
export const READ_ONLY_ADVICE =
  'If this DataSource only reads, as on a replica, set readOnly: true in the options of its guard. The library then writes nothing there.';

/** @throws {LockConfigInvalidError} a store writes to its database */
export function declareReadOnly(dataSource: DataSource): void {
  if (ofStores.has(dataSource)) throw storeOnReadOnly();
  Reflect.set(dataSource, READ_ONLY, true);
}

export function isDeclaredReadOnly(dataSource: DataSource | undefined): boolean {
  return (dataSource as { [READ_ONLY]?: true } | undefined)?.[READ_ONLY] === true;
}

/**
 * Records that a store writes to the database of this DataSource.
 *
 * @throws {LockConfigInvalidError} it is declared read-only
 */
export function noteStoreOn(dataSource: DataSource): void {
  if (isDeclaredReadOnly(dataSource)) throw storeOnReadOnly();
  ofStores.add(realDataSource(dataSource));
}

function storeOnReadOnly(): LockConfigInvalidError {
  return new LockConfigInvalidError(
    'A store of locks or idempotency records was given a DataSource with readOnly: true, but it has to write. Give the ' +
      'store the DataSource of the primary, or its URL.',
  );
}
