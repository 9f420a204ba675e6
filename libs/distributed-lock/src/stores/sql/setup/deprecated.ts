// The deprecated option `idempotency` of the functions that create and drop the tables, which call
// `includesRecordTable()`.

import { warnDeprecated } from '../../../core/index.js';

/** @deprecated `createLockTables()` creates all tables. */
export interface LockTablesOptions {
  /** @deprecated Omit it. With `false`, `idempotency_record` is neither created nor dropped. */
  readonly idempotency?: boolean;
}

export function includesRecordTable({ idempotency }: LockTablesOptions): boolean {
  if (idempotency !== undefined)
    warnDeprecated(
      'The option idempotency of createLockTables()',
      'Omit it: all tables are created and dropped together.',
    );
  return idempotency ?? true;
}
