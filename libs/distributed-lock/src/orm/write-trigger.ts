// The write trigger for `FencedDatabase`. It requires a key, because a trigger without one accepts only the TypeORM guard.

import { LockConfigInvalidError } from '../core/index.js';
import type { Dialect } from '../sql/index.js';
import {
  installWriteTriggerSql as triggerSql,
  type WriteTriggerOptions,
} from '../sql/write-trigger/index.js';

/**
 * The statements that install the write trigger of a table, or replace it. Send them one by one, in a migration.
 *
 * @example
 * for (const sql of installWriteTriggerSql('postgres', 'account', { key: 'account:<id>' })) await pool.query(sql);
 *
 * @param table e.g. `account` or `billing.account`
 * @throws {LockConfigInvalidError} a name or the key is missing or not usable, or the database does not support an option
 */
export function installWriteTriggerSql(
  dialect: Dialect,
  table: string,
  options: WriteTriggerOptions & { readonly key: string },
): string[] {
  // Migrations are often plain JavaScript.
  if (!(options as WriteTriggerOptions | undefined)?.key)
    throw new LockConfigInvalidError(
      "The write trigger needs the lock of a row, with column names: { key: 'account:<id>' }.",
    );
  return triggerSql(dialect, table, options);
}
