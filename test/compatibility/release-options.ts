// releases.ts copies this file beside each test application, and passes the release as the first argument.
import { idempotencyStoreAt } from '../support/store-places.js';

/** Whether this process runs a release that only writes data for this version to read. */
export const ONLY_WRITES = !['2.0', 'present'].includes(process.argv[2]!);

/** The options of an application whose journal of steps is at `records`. Since 2.0, Redis needs an option for that. */
export function optionsWithJournalAt(records: string, idempotency: object = {}) {
  const store =
    records.startsWith('redis:') && !ONLY_WRITES
      ? { url: records, requirePersistence: false }
      : idempotencyStoreAt(records);
  return { idempotency: { ...idempotency, store } };
}
