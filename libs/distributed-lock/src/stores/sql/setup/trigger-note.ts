// Says which tables have the write trigger. inspect-database.ts calls it for `doctor`.

import { type Dialect, isMissingOrDenied, type SqlSession } from '../../../sql/index.js';
import { type InstalledTrigger, installedTriggers } from '../../../sql/write-trigger/index.js';

/** `doctor` knows no keys, and TypeORM needs no trigger, so this is never a finding. The text follows the address of the database. */
export async function triggerNote(session: SqlSession, dialect: Dialect): Promise<string> {
  try {
    const tables = (await installedTriggers(session, dialect)).map(describe).join(', ');
    const limit =
      dialect === 'mysql'
        ? ', as far as this user can see. Listing a trigger may need the TRIGGER privilege'
        : '';
    return `${tables ? `has the write trigger on ${tables}` : 'has no table with the write trigger'}${limit}.`;
  } catch (error) {
    if (!isMissingOrDenied(error)) throw error;
    return 'does not let this user see which tables have the write trigger.';
  }
}

function describe({ schema, table, isInDefaultSchema, state }: InstalledTrigger): string {
  const name = isInDefaultSchema ? table : `${schema}.${table}`;
  return state === 'rejecting' ? name : `${name} (${state}, so it rejects nothing)`;
}
