// Names the write triggers that pass the check of the boot, but reject nothing. inspect-database.ts calls it for `doctor`.

import type { Dialect, SqlSession } from '../../../sql/index.js';
import { installedTriggers } from '../../../sql/write-trigger/index.js';

/** Each note follows the address of the database. A user that may not read the catalog gets none. */
export async function triggerNotes(session: SqlSession, dialect: Dialect): Promise<readonly string[]> {
  const triggers = await installedTriggers(session, dialect).catch(() => []);
  return triggers
    .filter(({ state }) => state !== 'rejecting')
    .map(
      ({ schema, table, state }) =>
        `has a write trigger on ${schema}.${table} that is ${state}, so it rejects nothing.`,
    );
}
